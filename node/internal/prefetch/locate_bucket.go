package prefetch

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh"
)

// Bucket has the saved blobs. bucket.Service implements it.
type Bucket interface {
	Has(d digest.Digest) bool
	RelievedZones(d digest.Digest) []string
	IsReadable(ctx context.Context, d digest.Digest) bool
	RefreshReadable(ctx context.Context, ds []digest.Digest)
}

// reasonBucketFails explains why a zone lacks blobs that it has left to the bucket.
const reasonBucketFails = "the mesh's bucket does not supply them: flotilla status names the cause"

func (l *Locator) listRelievedZones(d digest.Digest) []string {
	if l.cfg.Bucket == nil {
		return nil
	}
	return l.cfg.Bucket.RelievedZones(d)
}

// readBucketState returns admin.ImagePart.Bucket.
func (l *Locator) readBucketState(ctx context.Context, d digest.Digest) string {
	switch {
	case l.cfg.Bucket == nil || !l.cfg.Bucket.Has(d):
		return ""
	case l.cfg.Bucket.IsReadable(ctx, d):
		return admin.BucketReadable
	}
	return admin.BucketUnreadable
}

// probeEvicted asks the bucket for the parts that no member holds, because a pipeline takes "complete" for a go-ahead.
func (l *Locator) probeEvicted(ctx context.Context, list *partList, held mesh.Whereabouts) {
	if l.cfg.Bucket != nil {
		isHeld := func(d digest.Digest) bool { return len(held.Holders[d]) > 0 }
		l.cfg.Bucket.RefreshReadable(ctx, slices.DeleteFunc(list.placedDigests(), isHeld))
	}
}
