package mirror

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// addCacheCopies asks more nodes to cache the blobs of a complete image, until each blob is on as many live
// nodes as the upstream's CacheCopies setting requires. Nodes are chosen in ring order, as for a pushed blob.
// A failure is only logged: these copies are repaired only by the next pull of the image.
func (o *upstreamClient) addCacheCopies(ctx context.Context, repo string, blobs []oci.Descriptor) {
	if o.u.CacheCopies < 2 || o.m.Locate == nil {
		return
	}
	var ds []digest.Digest
	for _, b := range blobs {
		ds = append(ds, b.Digest)
	}
	holders, _ := o.m.locateBlobs(ctx, ds) // a member that does not answer has no usable copy

	var copies errgroup.Group
	copies.SetLimit(maxCompletedBlobsAtOnce)
	for _, b := range blobs {
		if held := holders[b.Digest]; len(held) > 0 && len(held) < o.u.CacheCopies {
			delete(holders, b.Digest) // an image may list a layer twice
			copies.Go(func() error {
				return o.m.placements.runInTurn(ctx, b, func() error { return o.addCopiesOfBlob(ctx, repo, b.Digest, held) })
			})
		}
	}
	_ = copies.Wait() // it fails only with ctx
}

// addCopiesOfBlob is addCacheCopies for one blob, which the holders have. It returns only the error of ctx.
func (o *upstreamClient) addCopiesOfBlob(ctx context.Context, repo string, d digest.Digest, holders []string) error {
	request := fetchRequest{Repo: repo, Digest: d, Cause: causeCompletion, FromMesh: true}
	copies := len(holders)
	for _, n := range o.m.Ring().Rank(d) {
		if copies >= o.u.CacheCopies || ctx.Err() != nil {
			break
		}
		if n.Down || n.Leaves || slices.Contains(holders, n.ID) {
			continue
		}
		if err := o.m.fetchOnNode(ctx, n.ID, request, newProgress()); err != nil {
			o.m.Log.Info("a node cannot cache a further copy of a mirrored blob", "node", n.ID, "digest", d, "error", err)
			continue
		}
		copies++
	}
	return ctx.Err()
}

// copyFromMesh caches j's blob on this node by fetching it from other members, not from the upstream. It
// serves requests that have FromMesh set.
func (m *Mirror) copyFromMesh(ctx context.Context, j *fetchJob) error {
	return m.blobs.Fetch(ctx, "", j.Digest)
}
