package mirror

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// blobCacher is the part of mesh.Blobs that copies a blob from other members into this node's cache.
type blobCacher interface {
	Fetch(ctx context.Context, d digest.Digest) error
}

// addCacheCopies has further nodes cache the blobs of a complete image, until each has the upstream's
// CacheCopies on nodes that are up. Ring order spreads them like the copies of a pushed blob. Nothing
// repairs them but the next pull of the image, so a failure is only logged.
func (o *upstreamClient) addCacheCopies(ctx context.Context, repo string, blobs []oci.Descriptor) {
	if o.u.CacheCopies < 2 || o.m.Locate == nil {
		return
	}
	var ds []digest.Digest
	for _, b := range blobs {
		ds = append(ds, b.Digest)
	}
	holders, _ := o.m.locateBlobs(ctx, ds) // a member that does not answer has no usable copy
	for _, d := range ds {
		for _, n := range o.m.Ring().Rank(d) {
			if len(holders[d]) == 0 || len(holders[d]) >= o.u.CacheCopies || ctx.Err() != nil {
				break
			}
			if n.Down || n.Leaves || slices.Contains(holders[d], n.ID) {
				continue
			}
			if err := o.m.fetchOnNode(ctx, n.ID, fetchRequest{Repo: repo, Digest: d, Cause: causeCompletion, FromMesh: true}, func() {}); err != nil {
				o.m.Log.Info("a node cannot cache a further copy of a mirrored blob", "node", n.ID, "digest", d, "error", err)
				continue
			}
			holders[d] = append(holders[d], n.ID)
		}
	}
}

// copyFromMesh runs a FromMesh request on this node.
func (m *Mirror) copyFromMesh(ctx context.Context, j *fetchJob) error {
	cacher, ok := m.blobs.(blobCacher)
	if !ok {
		return oci.ErrUnsupported.Because("this node's blob storage has no cache")
	}
	return cacher.Fetch(ctx, j.Digest)
}
