package mirror

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// keepModel holds random repositories of indexes, referrers and attachment tags. Its tags that end in .sbom
// are immutable. It implements metadata.UntaggedRules.
type keepModel struct {
	*testing.T
	catalog *metadata.Catalog
	held    digestSet // protected roots
}

func isSBOMTag(_, tag string) bool { return strings.HasSuffix(tag, ".sbom") }

func configOf(manifest digest.Digest) digest.Digest {
	return digest.FromString("config " + manifest.String())
}

func (*keepModel) KeepUntagged(string) time.Duration { return 24 * time.Hour }

func (k *keepModel) PrepareExpiry(context.Context) (metadata.ExpiryRules, error) {
	isHeld := func(c metadata.Candidate) bool { return k.held[c.Digest] }
	return metadata.ExpiryRules{Shortest: k.KeepUntagged(""), IsHeld: isHeld, IsTagProtected: isSBOMTag}, nil
}

func (k *keepModel) must(err error) {
	k.Helper()
	if err != nil {
		k.Fatal(err)
	}
}

// fill pushes the manifests of repo, and returns them shuffled. A manifest keeps only those with higher
// numbers, so there is no cycle.
func (k *keepModel) fill(repo string, random *rand.Rand) (all []digest.Digest) {
	const manifests = 12
	describe := func(i int) oci.Descriptor {
		return oci.Descriptor{MediaType: oci.TypeImage, Digest: digest.FromString(fmt.Sprint(repo, "/", i)), Size: 1}
	}
	for i := manifests - 1; i >= 0; i-- {
		d, put := describe(i).Digest, metadata.Put{Repo: repo}
		body := struct {
			SchemaVersion int              `json:"schemaVersion"`
			MediaType     string           `json:"mediaType"`
			Config        oci.Descriptor   `json:"config,omitzero"`
			Layers        []oci.Descriptor `json:"layers,omitzero"`
			Manifests     []oci.Descriptor `json:"manifests,omitzero"`
			Subject       oci.Descriptor   `json:"subject,omitzero"`
		}{SchemaVersion: 2, MediaType: oci.TypeImage}
		if later := manifests - 1 - i; later > 0 && random.IntN(3) == 0 {
			body.MediaType, body.Manifests = oci.TypeIndex, []oci.Descriptor{describe(i + 1 + random.IntN(later)), describe(i + 1 + random.IntN(later))}
		} else {
			body.Config, body.Layers = oci.Descriptor{MediaType: "application/vnd.oci.image.config.v1+json", Digest: configOf(d), Size: 1}, []oci.Descriptor{}
		}
		if i > 0 && random.IntN(4) == 0 {
			body.Subject = describe(random.IntN(i))
		}
		for i > 0 && random.IntN(3) == 0 {
			tags := oci.AttachmentTags(describe(random.IntN(i)).Digest)
			put.Tags = append(put.Tags, tags[random.IntN(len(tags))])
		}
		if random.IntN(6) == 0 {
			put.Tags = append(put.Tags, fmt.Sprint("v", i))
		}
		var err error
		put.Body, err = json.Marshal(body)
		k.must(err)
		put.Manifest, err = oci.ParseManifest(body.MediaType, d, put.Body)
		k.must(err)
		put.Manifest.Optional, put.Manifest.Blobs = put.Manifest.Blobs, nil // as in a cached image
		k.must(k.catalog.PutManifest(k.Context(), put))
		all, k.held[d] = append(all, d), random.IntN(10) == 0
	}
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// listUnneeded offers each manifest to the deletion graph, and returns those that would go.
func (k *keepModel) listUnneeded(repo string, all []digest.Digest, held digestSet) digestSet {
	gone := digestSet{}
	protection := deletion.Protection{IsImmutable: isSBOMTag, IsListedImage: func(_ string, d digest.Digest) bool { return held[d] }}
	for _, d := range all {
		k.must(k.catalog.ViewTags(func(view *metadata.TagView) error {
			unneeded, err := deletion.ListUnneeded(k.Context(), view, repo, protection, d, gone)
			for _, m := range unneeded {
				gone[m.Digest] = true
			}
			return err
		}))
	}
	return gone
}

// compareRelease pins every tag that keeps its image. Pins cannot name an untagged image, so none is held.
func (k *keepModel) compareRelease(m *Mirror, repo string, all []digest.Digest) {
	g, err := m.loadRepoGraph(k.Context(), repo)
	k.must(err)
	released, err := g.unrequiredBlobs(k.Context(), g.blobsOf(g.withDependents(all)), func(_ string, tags []string) (bool, error) {
		return slices.ContainsFunc(tags, func(tag string) bool { return tag[0] == 'v' || isSBOMTag(repo, tag) }), nil
	})
	k.must(err)
	gone := k.listUnneeded(repo, all, nil)
	for _, d := range all {
		stored, err := k.catalog.ManifestHere(repo, d)
		k.must(err)
		if stored.MediaType == oci.TypeImage && released[configOf(d)] != gone[d] {
			k.Errorf("%s@%s: released: %t, but the graph deletes it: %t", repo, d, !gone[d], gone[d])
		}
	}
}

// Expiry runs inside the state machine, and a release also covers absent platforms, so neither can use the
// deletion graph. Each repository is named after its seed.
func TestExpiryAndReleaseAgreeWithTheDeletionGraph(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		seeds := uint64(100)
		if testing.Short() {
			seeds = 15
		}
		var elapsed atomic.Int64
		k := &keepModel{T: t, held: digestSet{}}
		k.catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) {
			m.Config.Untagged, m.Config.Now = k, func() time.Time { return time.Now().Add(time.Duration(elapsed.Load())) }
		})
		m := New(Config{Catalog: k.catalog, Log: slog.New(slog.DiscardHandler)})
		defer m.Close()
		manifests, gone := map[string][]digest.Digest{}, digestSet{}
		for seed := range seeds {
			repo := fmt.Sprint("seed-", seed)
			manifests[repo] = k.fill(repo, rand.New(rand.NewPCG(seed, 0)))
			k.compareRelease(m, repo, manifests[repo])
			maps.Copy(gone, k.listUnneeded(repo, manifests[repo], k.held))
		}
		if len(gone) < len(k.held)/5 || len(gone) > len(k.held)*4/5 {
			t.Fatalf("%d of %d manifests go, which tests little", len(gone), len(k.held))
		}
		for range 24 { // a pass frees one level of the graph
			elapsed.Add(int64(48 * time.Hour))
			_, err := k.catalog.Expire(t.Context())
			k.must(err)
		}
		for repo, all := range manifests {
			for _, d := range all {
				if _, err := k.catalog.ManifestHere(repo, d); (err != nil) != gone[d] {
					t.Errorf("%s@%s after expiry: %v, but the graph deletes it: %t", repo, d, err, gone[d])
				}
			}
		}
	})
}
