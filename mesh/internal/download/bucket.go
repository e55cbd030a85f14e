package download

import (
	"context"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// Bucket is the object store that has the saved blobs. mesh.Bucket describes the methods.
type Bucket interface {
	Has(d digest.Digest) bool
	MayHave(ctx context.Context, d digest.Digest) bool
	ServesZone(zone string) bool
	IsReadable(ctx context.Context, d digest.Digest) bool
	ProbeObject(ctx context.Context, d digest.Digest) bool
	OpenObject(ctx context.Context, d digest.Digest, off int64) (body io.ReadCloser, size int64, err error)
	SuspectObject(d digest.Digest)
}

// bucketSource stands for the bucket in download.tried. Its streams run under peers.UpstreamID, because it waits for no
// member either.
const bucketSource = "bucket"

var errBucketFails = oci.ErrUnavailable.Because("no node that is up holds the blob, and the mesh's bucket does not supply it: flotilla status names the cause")

// prefersBucket reports whether the bucket comes before the members of other zones.
func (dl *download) prefersBucket(ctx context.Context) bool {
	svc := dl.svc
	if !svc.bucket.ServesZone(svc.self.Zone) {
		return false
	}
	isSuspect := !svc.suspects.forBlob(dl.digest)[peers.UpstreamID].IsZero()
	return !isSuspect && svc.bucket.IsReadable(ctx, dl.digest)
}

// openBucket requests the bytes from off from the bucket, once in a round. They come as one stream, because a service
// charges for each request.
func (dl *download) openBucket(ctx context.Context, off int64) (io.ReadCloser, error) {
	svc := dl.svc
	if dl.tried[bucketSource] || !svc.bucket.MayHave(ctx, dl.digest) {
		return nil, errNoSource
	}
	dl.tried[bucketSource] = true
	body, size, err := svc.bucket.OpenObject(ctx, dl.digest, off)
	if err != nil {
		svc.self.Log.Debug("the bucket does not serve a blob", "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
		return nil, errNoSource
	}
	if dl.size >= 0 && size != dl.size {
		_ = body.Close()
		dl.sizeMismatch = true
		return nil, errNoSource
	}
	dl.size = size
	dl.requestEnd = 0
	dl.hasReadBucket = true

	sender := peers.UpstreamID
	if svc.bucket.ServesZone(svc.self.Zone) {
		sender = svc.self.ID // the bytes cross no link, so no rate limit applies
	}
	stream := svc.links.LimitResponseBody(ctx, body, sender, size-off, dl.CurrentCause, func() {})
	if dl.storesCopy() {
		dl.joinChainAsOrigin(ctx, off)
	}
	if dl.fetcher.Load() != nil { // an earlier source has sent ranges
		q := blobRequest{node: peers.UpstreamID, off: off}
		stream = dl.scheduleStream(ctx, stream, q, sourceInfo{refusesRanges: true}, deltas.Response{})
	}
	defer dl.position.forgetSource()
	return dl.trackSource(stream, peers.UpstreamID), nil
}
