package broken

import (
	"context"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// failingObjects cannot read the last copy of any blob that it is asked about.
type failingObjects struct{ oneBlobBucket }

func (failingObjects) FindUnreadableLastCopies(_ context.Context, ds []digest.Digest) (map[digest.Digest]bool, error) {
	unreadable := map[digest.Digest]bool{}
	for _, d := range ds {
		unreadable[d] = true
	}
	return unreadable, nil
}

func TestEachPartOfAnImageCountsAsOneKindOfDamage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		part := func(name string, kind oci.PartKind, state oci.PartState) oci.Part {
			return oci.Part{Descriptor: oci.Descriptor{Digest: digest.FromString(name)}, Kind: kind, State: state}
		}
		root := part("root", oci.PartManifest, oci.PartPresent)
		for name, row := range map[string]struct {
			repo                     string
			part                     oci.Part
			bucket                   Bucket
			lost, unproven, inBucket int
			lacksAllPlatforms        bool
		}{
			"a whole image":           {repo: "app", part: part("layer", oci.PartLayer, oci.PartPresent)},
			"an unlinked layer":       {repo: "app", part: part("layer", oci.PartLayer, oci.PartAbsent), lost: 1},
			"an unlinked cache blob":  {repo: "app", part: part("layer", oci.PartCacheBlob, oci.PartAbsent)},
			"an uncached layer":       {repo: "docker.io/app", part: part("layer", oci.PartLayer, oci.PartAbsent)},
			"an unreadable link":      {repo: "app", part: part("layer", oci.PartLayer, oci.PartUnknown), unproven: 1},
			"one of a foreign layer":  {repo: "app", part: part("layer", oci.PartForeignLayer, oci.PartUnknown)},
			"a failing object":        {repo: "docker.io/app", part: part("layer", oci.PartLayer, oci.PartAbsent), bucket: failingObjects{}, inBucket: 1},
			"an index without images": {repo: "app", part: part("image", oci.PartManifest, oci.PartAbsent), lost: 1, lacksAllPlatforms: true},
		} {
			r.Bucket = row.bucket
			i := &image{repo: row.repo, parts: oci.Completeness{Parts: []oci.Part{root, row.part}}}

			r.must(r.countDamage(t.Context(), []*image{i}))

			if i.lost != row.lost || i.unproven != row.unproven || i.inBucket != row.inBucket || i.lacksAllPlatforms != row.lacksAllPlatforms {
				t.Errorf("%s: the image is %+v; want the damage of %+v", name, i, row)
			}
		}
	})
}
