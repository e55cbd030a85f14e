package state

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// built is an image of layers, each given as its name or as name:size.
func built(t testing.TB, repo, tags string, layers ...string) *wire.Manifest {
	t.Helper()
	doc := v1.Manifest{MediaType: v1.MediaTypeImageManifest}
	var names []string
	for _, l := range layers {
		name, size := l, int64(1000)
		if at := strings.IndexByte(l, ':'); at > 0 {
			name = l[:at]
			_, err := fmt.Sscan(l[at+1:], &size)
			must(t, err)
		}
		names = append(names, name)
		doc.Layers = append(doc.Layers, v1.Descriptor{Digest: digest.FromString(name), Size: size})
	}
	m := imageOf(repo, "image of "+strings.Join(layers, " "), strings.Fields(tags), names...)
	var err error
	m.Body, err = json.Marshal(doc)
	must(t, err)
	return m
}

// indexed is an index of images for amd64, arm64 and so on.
func indexed(t testing.TB, repo, tags string, images ...*wire.Manifest) *wire.Manifest {
	t.Helper()
	var doc v1.Index
	name := "index of"
	for i, m := range images {
		doc.Manifests = append(doc.Manifests, v1.Descriptor{
			MediaType: m.MediaType, Digest: digest.Digest(m.Digest),
			Platform: &v1.Platform{OS: "linux", Architecture: []string{"amd64", "arm64", "riscv64"}[i]},
		})
		name += " " + m.Digest
	}
	m := imageOf(repo, name, strings.Fields(tags))
	for _, c := range images {
		m.Children = append(m.Children, c.Digest)
	}
	var err error
	m.Body, err = json.Marshal(doc)
	must(t, err)
	return m
}

// relatives returns the names of what Relatives finds, out of those in the mesh.
func (r *replica) relatives(layer, repo string, names ...string) string {
	r.t.Helper()
	found, err := r.Relatives(digest.FromString(layer), repo, 16)
	must(r.t, err)
	var all []string
	for _, d := range found {
		i := slices.IndexFunc(names, func(name string) bool { return digest.FromString(name) == d })
		if i < 0 {
			r.t.Fatalf("%s: %s is none of %v", layer, d, names)
		}
		all = append(all, names[i])
	}
	return strings.Join(all, " ")
}

func mesh(t testing.TB, level uint32) *replica {
	r := newReplica(t)
	m := founderOfLevel(level)
	m.Cluster.AllowSparse = true
	r.must(command(0, m))
	return r
}

func TestRelatives(t *testing.T) {
	for _, tt := range []struct {
		name  string
		level uint32
		ops   func(t *testing.T) []any
		repo  string
		want  string // of new; the likeliest is old
	}{
		{"versions", 6, func(t *testing.T) []any {
			return []any{
				built(t, "a", "v1.2.3", "base", "old", "conf:10"), built(t, "a", "v1.2.4", "base", "new", "conf2:10"),
			}
		}, "", "old"},
		{"the version before, which byte order has elsewhere", 6, func(t *testing.T) []any {
			ops := []any{built(t, "docker.io/library/debian", "12.9", "old"), built(t, "docker.io/library/debian", "12.10 12 latest", "new")}
			for i := range 30 {
				ops = append(ops, built(t, "docker.io/library/debian", fmt.Sprintf("12.11-%d", i), fmt.Sprintf("other:%d", 10+i)))
				ops = append(ops, built(t, "docker.io/library/debian", fmt.Sprintf("12.1-%d", i), fmt.Sprintf("other:%d", 50+i)))
			}
			return ops
		}, "", "old other"},
		{"latest has moved", 6, func(t *testing.T) []any {
			return []any{
				built(t, "a", "latest", "base", "older"), built(t, "a", "latest", "base", "old"), built(t, "a", "latest", "base", "new"),
			}
		}, "", "old older"},
		{"latest moved before there was a history", 5, func(t *testing.T) []any {
			return []any{built(t, "a", "latest", "base", "old"), built(t, "a", "latest", "base", "new")}
		}, "", "old"},
		{"the same platform", 6, func(t *testing.T) []any {
			one, two := built(t, "a", "", "base", "other"), built(t, "a", "", "base arm", "old")
			three, four := built(t, "a", "", "base", "other2"), built(t, "a", "", "base arm", "new")
			return []any{one, two, indexed(t, "a", "v1", one, two), three, four, indexed(t, "a", "v2", three, four)}
		}, "", "old"},
		{"the image with more layers in common", 6, func(t *testing.T) []any {
			return []any{
				built(t, "a", "v1-full", "x:10", "y:10", "other"), built(t, "a", "v1", "base", "deps", "old"), built(t, "a", "v2", "base", "deps", "new"),
			}
		}, "", "old other"},
		{"a layer more than before", 6, func(t *testing.T) []any {
			return []any{
				built(t, "a", "v1", "base", "other:10", "old:90000"), built(t, "a", "v2", "base", "more:30", "other2:10", "new:90001"),
			}
		}, "", "old"},
		{"an image of another repository", 6, func(t *testing.T) []any {
			return []any{
				built(t, "app", "v1", "new", "app"), built(t, "docker.io/library/debian", "12.9", "old"), built(t, "docker.io/library/debian", "12.10", "new"),
			}
		}, "", "old"},
		{"an image that says what it was built on", 6, func(t *testing.T) []any {
			m := built(t, "app", "v1", "new", "app")
			var doc v1.Manifest
			must(t, json.Unmarshal(m.Body, &doc))
			doc.Annotations = map[string]string{v1.AnnotationBaseImageName: "docker.io/library/debian:12.10"}
			m.Body, _ = json.Marshal(doc)
			return []any{m, built(t, "docker.io/library/debian", "12.9", "old")}
		}, "", "old"},
		{"a push", 6, func(t *testing.T) []any {
			return []any{built(t, "a", "v1", "old"), built(t, "b", "v1", "other")}
		}, "a", "old"},
		{"commit hashes as tags", 6, func(t *testing.T) (ops []any) {
			for i := range 60 {
				ops = append(ops, built(t, "a", fmt.Sprintf("c%06x", i), fmt.Sprintf("other:%d", 1000+i)))
			}
			return append(ops, built(t, "a", "0b54e7a", "old"), built(t, "a", "c000040", "new"))
		}, "", "old other"},
		{"an image whose index is not pushed yet", 6, func(t *testing.T) []any {
			one, two := built(t, "a", "", "base:10", "other"), built(t, "a", "", "base arm:10", "old")
			return []any{one, two, indexed(t, "a", "v1", one, two), built(t, "a", "", "base arm:10", "new")}
		}, "", "old other"},
		{"nothing like it", 6, func(t *testing.T) []any { return []any{built(t, "a", "v1", "new")} }, "", ""},
		{"not an image", 6, func(t *testing.T) []any {
			return []any{imageOf("a", "x", []string{"v1"}, "new"), imageOf("a", "y", []string{"v2"}, "other")}
		}, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := mesh(t, tt.level)
			for i, op := range tt.ops(t) {
				r.must(command(i, op))
			}
			if got := r.relatives("new", tt.repo, "old", "older", "other"); got != tt.want {
				t.Errorf("found %q, want %q", got, tt.want)
			}
		})
	}
	if _, err := mesh(t, 6).Relatives("sha256:x", "", 1); !errors.Is(err, oci.ErrDigestInvalid) {
		t.Error(err)
	}
}

func TestDeltaBases(t *testing.T) {
	deleted := built(t, "a", "v1", "old:500000")
	manyRepos := []any{built(t, "z", "v1", "old")}
	for repo := range strings.FieldsSeq("a b c d e f g h i j z") {
		manyRepos = append(manyRepos, built(t, repo, "v2", "new"))
	}
	for _, tt := range []struct {
		name, repo string
		ops        []any
		want       string // earlier; nearby; foreign
	}{
		{"on top of the old layer", "", []any{built(t, "a", "v1", "base:9000", "old"), built(t, "a", "v2", "base:9000", "old", "new", "top:5000")}, "; base old top; "},
		{"squashed", "", []any{built(t, "a", "v1", "base:900", "old:200", "tiny:9", "top:300"), built(t, "a", "v2", "new:1400")}, "base top old; ; "},
		{"the middle of a split layer", "", []any{built(t, "a", "v1", "old:3000"), built(t, "a", "v2", "base", "new", "top")}, "old; base top; "},
		{"a new repository", "b", []any{built(t, "a", "v1", "base", "old"), built(t, "c", "v1", "top"), built(t, "b", "v1", "base", "new")}, "; base; old"},
		{"a push to a new repository", "b", []any{built(t, "a", "v1", "base:500000", "old:500000"), &wire.Link{Repo: "b", Digest: sha("base"), Size: 500000}}, "; base; base old"},
		{"a push of a layer that another repository has", "b", []any{built(t, "a", "v1", "new"), built(t, "b", "v1", "old")}, "old; ; "},
		{"the repository of the request", "z", manyRepos, "old; ; "},
		{"a deleted manifest", "a", []any{
			&wire.Link{Repo: "a", Digest: sha("old"), Size: 500000}, &wire.Link{Repo: "a", Digest: sha("new"), Size: 500000},
			deleted, built(t, "a", "v2", "new:500000"), &wire.Unmanifest{Repo: "a", Digest: deleted.Digest},
		}, "; old; "},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := mesh(t, 6)
			for i, op := range tt.ops {
				r.must(command(i, op))
			}
			found, err := r.DeltaBases(digest.FromString("new"), tt.repo, 256)
			must(t, err)
			got := fmt.Sprintf("%s; %s; %s", found.Earlier, found.Nearby, found.Foreign)
			for _, name := range []string{"base", "old", "top"} {
				got = strings.ReplaceAll(got, digest.FromString(name).String(), name)
			}
			got = strings.NewReplacer("[", "", "]", "").Replace(got)
			if got != tt.want {
				t.Errorf("found %q, want %q", got, tt.want)
			}
		})
	}
}

func TestDeltaBasesReportsSize(t *testing.T) {
	image := built(t, "a", "v1", "layer:5000", "config:90")
	var doc v1.Manifest
	must(t, json.Unmarshal(image.Body, &doc))
	doc.Layers, doc.Config = doc.Layers[:1], doc.Layers[1]
	var err error
	image.Body, err = json.Marshal(doc)
	must(t, err)
	r := mesh(t, 6)
	r.must(command(0, image))
	for name, want := range map[string]int64{"layer": 5000, "config": 90, "unreferenced": 0} {
		found, err := r.DeltaBases(digest.FromString(name), "a", 16)
		must(t, err)
		if found.Size != want {
			t.Errorf("%s has size %d, want %d", name, found.Size, want)
		}
	}
}

// TestRelativesReadsLittle: among 10,000 tags, and where a layer is in many repositories.
func TestRelativesReadsLittle(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	r := mesh(t, 6)
	var ops []*wire.Command
	for i := range 10_000 {
		ops = append(ops, command(i, built(t, "many", fmt.Sprintf("1.%d.%d", i/100, i%100), "base", fmt.Sprint("app", i))))
	}
	for i := range 50 {
		ops = append(ops, command(10_000, built(t, fmt.Sprint("repo", i), "v1", "base", fmt.Sprint("else", i))))
	}
	r.must(ops...)
	for _, tt := range []struct{ layer, want string }{
		{"app5710", "app5709"},
		{"app5700", "app5600"},
		{"base", ""},
	} {
		reads := &countedReads{Reader: r.db}
		k := newBaseSearch(reads, digest.FromString(tt.layer), 16)
		id, _ := parseDigest(string(k.layer))
		must(t, k.run(id, ""))
		found := k.bestCandidates(16)
		if tt.want != "" && !slices.Contains(found, digest.FromString(tt.want)) {
			t.Errorf("%s: %s is not among %d layers", tt.layer, tt.want, len(found))
		}
		if reads.manifests == 0 || reads.manifests > 24 {
			t.Errorf("%s: %d manifests read", tt.layer, reads.manifests)
		}
		all, err := k.collectAllKinds(16)
		must(t, err)
		if reads.manifests > 32 || (tt.want != "" && len(all.Foreign) == 0) {
			t.Errorf("%s: %d manifests read for %d layers of other repositories", tt.layer, reads.manifests, len(all.Foreign))
		}
	}
}

// TestRelativesFarBack: a site may be many versions behind.
func TestRelativesFarBack(t *testing.T) {
	r := mesh(t, 6)
	for i := range 100 {
		r.must(command(i, built(t, "a", "latest", "base", fmt.Sprint("app", i))))
	}
	found, err := r.Relatives(digest.FromString("app99"), "", 256)
	must(t, err)
	if at := slices.Index(found, digest.FromString("app0")); at != 98 {
		t.Errorf("the first version is at %d of %d", at, len(found))
	}
}

// countedReads counts the manifests that are read.
type countedReads struct {
	pebble.Reader
	manifests int
}

func (c *countedReads) Get(key []byte) ([]byte, io.Closer, error) {
	if _, rest, _ := bytes.Cut(key[1:], []byte{0}); key[0] == keyRepo && rest[0] == kindManifest {
		c.manifests++
	}
	return c.Reader.Get(key)
}

func TestVersionsBefore(t *testing.T) {
	for tag, want := range map[string]string{
		"12.10":                   "12.9 12.8 12.7 11.10 10.10 9.10",
		"v1.10.0":                 "v1.9.0 v1.8.0 v1.7.0 v0.10.0",
		"2026.01-slim":            "2026.00-slim 2025.01-slim 2024.01-slim 2023.01-slim",
		"latest":                  "",
		"99999999999999999999999": "",
	} {
		var got []string
		for _, v := range guessEarlierVersions(tag) {
			got = append(got, v.tag)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %v", tag, got)
		}
	}
}
