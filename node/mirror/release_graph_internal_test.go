package mirror

import (
	"maps"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Links from before an upgrade count as a pin's only if nothing else explains them.
func TestUnclassifiedLinksOfPin(t *testing.T) {
	image := func(tags []string, blobs ...digest.Digest) *graphManifest {
		node := &graphManifest{tags: tags}
		for _, d := range blobs {
			node.blobs = append(node.blobs, oci.Descriptor{Digest: d})
		}
		return node
	}
	for name, tc := range map[string]struct {
		other    *graphManifest
		isPinned bool // the other image is pinned too
		want     []digest.Digest
	}{
		"beside a cached image":           {other: image(nil, "base", "unlinked"), want: []digest.Digest{"base", "own"}},
		"beside an image that was synced": {other: image(nil, "base", "other"), want: []digest.Digest{"own"}},
		"beside a pinned image":           {other: image(nil, "base", "other"), isPinned: true, want: []digest.Digest{"base", "other", "own"}},
	} {
		g := &repoGraph{
			manifests:  map[digest.Digest]*graphManifest{"index": image([]string{"v"}), "child": image(nil, "base", "own", "pushed"), "image": tc.other},
			dependents: map[digest.Digest][]digest.Digest{"index": {"child"}},
			links: map[digest.Digest]metadata.LinkKind{
				"base": metadata.LinkUnclassified, "own": metadata.LinkUnclassified, "other": metadata.LinkUnclassified, "pushed": metadata.LinkPermanent,
			},
		}
		pinned, _ := g.manifestsCoveredBy(func(_ string, tags []string) (bool, error) { return tc.isPinned || slices.Contains(tags, "v"), nil })
		if got := slices.Sorted(maps.Keys(g.unclassifiedBlobsOnlyIn(pinned))); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %v, want %v", name, got, tc.want)
		}
	}
}

// The signature of a platform that the mesh lacks is pinned with the index, so it is required too.
func TestDependentsOfAbsentPlatform(t *testing.T) {
	g := &repoGraph{
		manifests:  map[digest.Digest]*graphManifest{"index": {}, "signature": {}, "other": {}},
		dependents: map[digest.Digest][]digest.Digest{"index": {"absent"}, "absent": {"signature"}},
	}
	if got := slices.Sorted(maps.Keys(g.withDependents([]digest.Digest{"index"}))); !slices.Equal(got, []digest.Digest{"index", "signature"}) {
		t.Error(got)
	}
}

// An index has no blobs, so nothing shows that it was more than cached.
func TestACachedIndexKeepsNoLinkOfItsPlatform(t *testing.T) {
	g := &repoGraph{
		manifests:  map[digest.Digest]*graphManifest{"index": {}, "platform": {blobs: []oci.Descriptor{{Digest: "layer"}}}},
		dependents: map[digest.Digest][]digest.Digest{"index": {"platform"}},
		links:      map[digest.Digest]metadata.LinkKind{"layer": metadata.LinkUnclassified},
	}
	if got := g.unclassifiedBlobsOnlyIn(digestSet{"platform": true}); !got["layer"] {
		t.Error(got)
	}
}
