package state

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"
	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// applyInTurn applies operations that no rule refuses, each a minute after the one before.
func (r *replica) applyInTurn(ops ...any) {
	r.t.Helper()
	for _, op := range ops {
		r.must(command(int(r.last), op))
	}
}

// pushWithBlobs uploads the blobs of m, whose sizes are the lengths of their names, and pushes m.
func (r *replica) pushWithBlobs(m *wire.Manifest, blobs ...string) {
	r.t.Helper()
	for _, b := range blobs {
		r.applyInTurn(pushed(m.Repo, b))
		m.Blobs = append(m.Blobs, sha(b))
	}
	r.applyInTurn(m)
}

func signatureTag(name string) []string { return oci.AttachmentTags(digest.Digest(sha(name)))[:1] }

// wantUntagged compares the untagged images of app, newest first, with "NAME BYTES".
func (r *replica) wantUntagged(want ...string) {
	r.t.Helper()
	space, images, err := r.UntaggedImages(r.t.Context(), "app")
	must(r.t, err)
	var got []string
	var sum int64
	for _, image := range images {
		got, sum = append(got, fmt.Sprint(image.Digest, " ", image.Bytes)), sum+image.Bytes
	}
	for i, line := range want {
		name, size, _ := strings.Cut(line, " ")
		want[i] = sha(name) + " " + size
	}
	cached, err := r.SpaceOf(r.t.Context(), "app")
	if !slices.Equal(got, want) || space.UntaggedBytes != sum || space.UntaggedImages != len(want) || cached != space || err != nil {
		r.t.Fatalf("got %q, %+v, cached %+v, %v; want %q", got, space, cached, err, want)
	}
}

func TestUntaggedImages(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	r.pushWithBlobs(imageOf("app", "amd", nil), "base______", "a")
	r.pushWithBlobs(imageOf("app", "arm", nil), "base______", "b")
	r.applyInTurn(parent("app", "index", []string{"v1"}, "amd", "arm", "absent"))
	r.pushWithBlobs(referring(imageOf("app", "sbom", nil), "amd", "spdx"), "packages")
	r.pushWithBlobs(imageOf("app", "sig", signatureTag("sbom")), "s")
	r.pushWithBlobs(imageOf("app", "foreign", signatureTag("elsewhere")))
	r.pushWithBlobs(imageOf("app", "self", signatureTag("self")))
	r.applyInTurn(pushed("app", "unfinished"))
	r.wantUntagged()
	if got, _ := r.SpaceOf(t.Context(), "app"); got != (Space{Bytes: 50, UnusedBytes: 10}) {
		t.Fatalf("got %+v", got)
	}

	r.applyInTurn(untagged("app", "v1"))
	r.wantUntagged("index 39") // with both platforms, the SBOM and its signature
	r.pushWithBlobs(imageOf("app", "next", []string{"v2"}), "base______")
	r.wantUntagged("index 29")
	r.applyInTurn(untagged("app", "v2"))
	r.wantUntagged("next 14", "index 29") // the shared layer counts for the newer image

	r.applyInTurn(dropped("app", "next"), dropped("app", "index"), dropped("app", "arm"))
	r.wantUntagged("amd 30")
	r.applyInTurn(dropped("app", "amd"))
	r.wantUntagged("sbom 16")
	r.applyInTurn(dropped("app", "sbom"), imageOf("app", "child", nil), referring(parent("app", "cycle", nil, "child"), "child", "loop"))
	r.wantUntagged("cycle 10")
}

// bytesOf is the reference for Space.Bytes of one repository, and for a Meter of several, in byte order.
func (m *model) bytesOf(repos ...string) (sum int64) {
	sizes := map[string]int64{}
	for _, repo := range repos {
		for at, manifest := range m.manifests {
			if at[0] == repo {
				sizes[at[1]] = cmp.Or(sizes[at[1]], manifest.Size)
			}
		}
		for at, link := range m.links {
			if at[0] == repo && m.manifests[at] == nil && m.uses(repo, at[1]) {
				sizes[at[1]] = cmp.Or(sizes[at[1]], link.size)
			}
		}
	}
	for _, size := range sizes {
		sum += size
	}
	return sum
}

// promote is the reference for applyPromote.
func (m *model) promote(op *wire.Promote, actor string) *oci.Error {
	for _, p := range op.Manifests {
		at := [2]string{op.From, p.Digest}
		if m.manifests[at] == nil {
			return oci.ErrManifestUnknown
		}
		if _, inline := m.bodies[at]; !inline && m.lost[p.Digest] {
			return oci.ErrManifestBlobUnknown
		}
		for _, tag := range p.Tags {
			old, has := m.tags[[2]string{op.To, tag.Name}]
			switch {
			case !has || old == p.Digest:
			case tag.Immutable:
				return oci.ErrDenied
			case tag.Replaces != nil && *tag.Replaces != old:
				return oci.ErrConflict
			}
		}
	}
	isMountable := func(d string) bool {
		_, inSource := m.links[[2]string{op.From, d}]
		_, inTarget := m.links[[2]string{op.To, d}]
		return (inSource || inTarget) && !m.lost[d]
	}
	if slices.ContainsFunc(op.Blobs, func(d string) bool { return !isMountable(d) }) {
		return oci.ErrManifestBlobUnknown
	}
	for _, p := range op.Manifests {
		at := [2]string{op.From, p.Digest}
		source := m.manifests[at]
		copied := &wire.Manifest{
			Repo: op.To, Digest: p.Digest, MediaType: source.MediaType, Size: source.Size, Children: slices.Concat(source.Blobs, source.Children),
			Subject: source.Subject, ArtifactType: source.ArtifactType, Annotations: source.Annotations,
		}
		if body, inline := m.bodies[at]; inline {
			copied.Body = []byte(body)
		}
		for _, tag := range p.Tags {
			copied.Tags = append(copied.Tags, tag.Name)
		}
		for _, d := range copied.Children {
			if isMountable(d) {
				m.link(&wire.Link{Repo: op.To, Digest: d, Mount: true})
			}
		}
		m.manifest(copied, actor)
	}
	return nil
}

// drawPromotion mostly names manifests that the source has.
func drawPromotion(t *rapid.T, m *model) *wire.Promote {
	repos := rapid.Permutation(modelRepos).Draw(t, "repositories")
	op := &wire.Promote{From: repos[0], To: repos[1]}
	for i, name := range modelManifests {
		if m.manifests[[2]string{op.From, sha(name)}] == nil && (i < len(modelManifests)-1 || len(op.Manifests) > 0) {
			continue
		}
		tag := &wire.PromotedTag{Name: modelTags[i], Immutable: rapid.IntRange(0, 3).Draw(t, "immutable") == 0}
		if rapid.Bool().Draw(t, "compares") {
			replaces := sha(rapid.SampledFrom(modelManifests).Draw(t, "replaces"))
			tag.Replaces = &replaces
		}
		tags := []*wire.PromotedTag{tag}[:rapid.IntRange(0, 1).Draw(t, "tags")]
		op.Manifests = append(op.Manifests, &wire.PromotedManifest{Digest: sha(name), Tags: tags})
	}
	if rapid.IntRange(0, 2).Draw(t, "requires") == 0 {
		op.Blobs = []string{sha(rapid.SampledFrom(modelBlobs).Draw(t, "blob"))}
	}
	return op
}

// TestSpaceAndPromotionModel: after any history in any batches, meters and cached spaces equal a plain
// count, and promotions do all or nothing.
func TestSpaceAndPromotionModel(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	r := newReplica(t)
	meter := r.NewMeter("a/**")
	rapid.Check(t, func(rt *rapid.T) {
		m := newModel()
		r.wipe()
		founder := founderOfLevel(rapid.SampledFrom([]uint32{1, FeatureLevel}).Draw(rt, "level"))
		founder.Cluster.AllowSparse = rapid.IntRange(0, 3).Draw(rt, "sparse") > 0
		var batch []Entry
		var wantErrs []*oci.Error
		for i := range rapid.IntRange(1, 50).Draw(rt, "length") {
			c := drawCommand(rt, m)
			switch {
			case i == 0:
				c = command(0, founder)
			case m.level() == FeatureLevel && rapid.IntRange(0, 4).Draw(rt, "promotes") == 0:
				c = command(0, drawPromotion(rt, m))
			case m.removesLastMember(c):
				continue
			}
			m.index = uint64(i + 1)
			want, _ := m.apply(c)
			batch, wantErrs = append(batch, entry(t, m.index, c)), append(wantErrs, want)
			if rapid.Bool().Draw(rt, "batch goes on") {
				continue
			}
			for j, got := range r.ApplyBatch(batch) {
				if want := wantErrs[j]; (got.Err == nil) != (want == nil) || (want != nil && !got.Err.Is(want)) {
					rt.Fatalf("entry %d: got %v, want %v", batch[j].Index, got.Err, want)
				}
			}
			batch, wantErrs = nil, nil
			if got, err := meter.Bytes(t.Context()); got != m.bytesOf("a", "a/b") || err != nil {
				rt.Fatalf("the meter has %d, %v; want %d", got, err, m.bytesOf("a", "a/b"))
			}
			for _, repo := range modelRepos {
				if got, err := r.SpaceOf(t.Context(), repo); got.Bytes != m.bytesOf(repo) || err != nil {
					rt.Fatalf("%s has %+v, %v; want %d bytes", repo, got, err, m.bytesOf(repo))
				}
			}
		}
		r.ApplyBatch(batch)
		m.compareWith(rt, r.State)
		late := r.NewMeter("**")
		defer late.Close()
		want := m.bytesOf(slices.Sorted(slices.Values(modelRepos))...)
		if got, err := late.Bytes(t.Context()); got != want || err != nil {
			rt.Fatalf("a new meter has %d, %v; want %d", got, err, want)
		}
	})
}

// TestMetersStartDuringPushes: no commit is missed or counted twice, whenever the scan begins, and
// neither a cancelled scan nor a snapshot leaves a wrong sum.
func TestMetersStartDuringPushes(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	const images = 200
	var meters []*Meter
	var scans sync.WaitGroup
	for i := range images {
		r.pushWithBlobs(imageOf("app", fmt.Sprintf("m%03d", i), nil), fmt.Sprintf("l%03d", i), "base")
		if i%20 != 0 {
			continue
		}
		meter := r.NewMeter("**")
		meters = append(meters, meter)
		scans.Go(func() {
			cancelled, cancel := context.WithCancel(t.Context())
			cancel()
			_, _ = meter.Bytes(cancelled)
			_, _ = meter.Bytes(t.Context())
			_, _ = r.SpaceOf(t.Context(), "app")
		})
	}
	scans.Wait()
	wantAll := func(want int64) {
		t.Helper()
		for i, meter := range meters {
			if got, err := meter.Bytes(t.Context()); got != want || err != nil {
				t.Errorf("meter %d has %d, %v; want %d", i, got, err, want)
			}
		}
		if got, err := r.SpaceOf(t.Context(), "app"); got.Bytes != want || err != nil {
			t.Errorf("got %+v, %v; want %d bytes", got, err, want)
		}
	}
	wantAll(8*images + 4)
	ahead := newReplica(t)
	must(t, ahead.Restore(bytes.NewReader(r.stream())))
	ahead.last = r.last
	ahead.applyInTurn(dropped("app", "m000"))
	must(t, r.Restore(bytes.NewReader(ahead.stream())))
	wantAll(8*(images-1) + 4)
	for _, meter := range meters {
		meter.Close()
	}
	if n := len(r.space.meters); n > 0 {
		t.Errorf("%d closed meters follow the commits", n)
	}
}

func TestPromotionNeedsLevelZones(t *testing.T) {
	if got := Needs(command(0, &wire.Promote{})); got != LevelZones {
		t.Errorf("got level %d", got)
	}
}

// BenchmarkMeteredPush applies manifests that share a config and a layer, in batches of 8.
func BenchmarkMeteredPush(b *testing.B) {
	for _, isMetered := range []bool{false, true} {
		b.Run(fmt.Sprint("meter=", isMetered), func(b *testing.B) {
			r := newReplica(b)
			r.applyInTurn(founderOfLevel(FeatureLevel), pushed("app", "config"), pushed("app", "layer"))
			if isMetered {
				_, err := r.NewMeter("**").Bytes(b.Context())
				must(b, err)
			}
			log := make([]Entry, b.N)
			for i := range log {
				name := fmt.Sprint("v", i)
				log[i] = entry(b, r.last+uint64(i)+1, command(0, imageOf("app", name, []string{name}, "config", "layer")))
			}
			b.ReportAllocs()
			b.ResetTimer()
			for batch := range slices.Chunk(log, 8) {
				r.ApplyBatch(batch)
			}
		})
	}
}

// BenchmarkMeasureRepository scans one repository of 20,000 images with two blobs each.
func BenchmarkMeasureRepository(b *testing.B) {
	r := newReplica(b)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	for i := range 20_000 {
		name := fmt.Sprint("v", i)
		r.must(command(0, pushed("app", name+"c")), command(0, pushed("app", name+"l")), command(0, imageOf("app", name, []string{name}, name+"c", name+"l")))
	}
	b.ReportAllocs()
	for b.Loop() {
		_, _, err := r.UntaggedImages(b.Context(), "app")
		must(b, err)
	}
}
