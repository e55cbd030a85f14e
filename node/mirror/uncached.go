package mirror

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// FindUncached returns those of the mirrored images that cannot be pulled without their upstream for any platform. It
// asks each member once for all images, and a copy on a member that does not answer in time counts as missing.
func (m *Mirror) FindUncached(ctx context.Context, images []api.ImageID) map[api.ImageID]bool {
	ctx, cancel := context.WithTimeout(ctx, staleTimeout)
	defer cancel()
	lacking := map[api.ImageID][][]oci.Descriptor{} // for each stored platform, the blobs that this node cannot vouch for
	var elsewhere []digest.Digest
	for _, image := range images {
		walk := oci.Walk(ctx, image.Digest, m.localLoader(image.Repository), oci.WalkFilter{SkipAttestations: true})
		parts, err := oci.Check(walk, func(b oci.Descriptor) error {
			return absentUnless(m.Held(b.Digest) || m.isLinked(image.Repository, b, false))
		})
		if err != nil || parts.IsComplete() {
			continue
		}
		lacking[image] = nil
		for _, platform := range parts.Images() {
			lacking[image] = append(lacking[image], parts.MissingBlobsOf(platform))
		}
		for _, b := range parts.MissingBlobs() {
			elsewhere = append(elsewhere, b.Digest)
		}
	}
	var holders map[digest.Digest][]string
	if len(elsewhere) > 0 && m.Locate != nil {
		holders, _ = m.Locate(ctx, elsewhere)
	}
	uncached := map[api.ImageID]bool{}
	for image, platforms := range lacking {
		uncached[image] = !slices.ContainsFunc(platforms, func(blobs []oci.Descriptor) bool {
			return !slices.ContainsFunc(blobs, func(b oci.Descriptor) bool { return len(holders[b.Digest]) == 0 })
		})
	}
	return uncached
}
