package reconcile

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Bucket is the object store that has the saved blobs. mesh.Bucket describes the methods.
type Bucket interface {
	Has(d digest.Digest) bool
	RelievedZones(d digest.Digest) []string
	IsReadable(ctx context.Context, d digest.Digest) bool
	ConfirmObjects(ctx context.Context, ds []digest.Digest) []bool
}

// Place returns where the copies of d belong, given the bucket. stateOf may be nil.
func (rc *Reconciler) Place(r *ring.Ring, d digest.Digest, stateOf func(ring.Node) ring.CopyState) ring.Placement {
	return r.PlaceWithBucket(d, rc.bucket.RelievedZones(d), stateOf)
}

// confirmInBucket has the bucket confirm the blobs in batch whose local copies depend on nothing else.
func (p *pass) confirmInBucket(ctx context.Context, batch []blobState) {
	var candidates []*blobState
	var ds []digest.Digest
	for i := range batch {
		v := &batch[i]
		if v.held && v.reliesOnBucket() && p.isConfirmedByOwners(v) {
			candidates = append(candidates, v)
			ds = append(ds, v.digest)
		}
	}
	if len(ds) == 0 {
		return
	}
	for i, isConfirmed := range p.bucket.ConfirmObjects(ctx, ds) {
		v := candidates[i]
		isStillRelieved := slices.Equal(p.bucket.RelievedZones(v.digest), v.placement.BucketZones) // by current metadata
		v.isConfirmedInBucket = isConfirmed && isStillRelieved && !p.repeatedPushes.has(v.digest)
	}
}

// reliesOnBucket reports whether the bucket replaces a home of v.
func (v *blobState) reliesOnBucket() bool { return v.placement.BucketZones != nil }
