package download

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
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

const (
	// bucketSource stands for the bucket in download.tried and download.denied. Its streams run under peers.UpstreamID,
	// because it waits for no member's download either.
	bucketSource = "bucket"
	// remoteRelaySource stands for the relays of other zones in download.tried.
	remoteRelaySource = "bucket through another zone"
	// relaySearchTimeout is the time after which no further relay is asked, so that an outage fails a pull soon. A member
	// that knows of its own fault refuses at once.
	relaySearchTimeout = time.Second
)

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

// openBucket requests the bytes from off from the bucket, itself or through a relay: a member that passes the object on.
// A whole blob comes as one stream, because a service charges for each request.
func (dl *download) openBucket(ctx context.Context, off int64) (io.ReadCloser, error) {
	svc := dl.svc
	if !dl.tried[bucketSource] && !svc.bucket.MayHave(ctx, dl.digest) {
		return nil, errNoSource
	}

	var relayTime time.Duration
	for _, node := range dl.takeBucketReaders(ctx) {
		isRelay := node != svc.self.ID
		if isRelay && (dl.denied[bucketSource] || relayTime >= relaySearchTimeout) {
			continue
		}

		began := time.Now()
		body, err := dl.openObjectAt(ctx, node, off)
		if err == nil {
			return body, nil
		}
		svc.self.Log.Debug("the bucket does not serve a blob", "node", node, "digest", dl.digest, "error", err, "request", oci.RequestID(ctx))
		if isRelay {
			relayTime += time.Since(began)
		} else if errors.Is(err, oci.ErrBlobUnknown) {
			dl.denied[bucketSource] = true
		}
	}
	return nil, errNoSource
}

// takeBucketReaders returns the nodes that this round has yet to ask for the object, in order, and marks them as tried.
// A member of another zone qualifies once it has denied having a copy, which could cross the link as a delta.
func (dl *download) takeBucketReaders(ctx context.Context) []string {
	svc := dl.svc
	var inZone, nearBucket, others []string
	for _, s := range svc.self.Members.Ring().Sources(dl.digest, svc.self.ID, svc.self.Zone) {
		switch {
		case svc.isUsableSource(s.ID, svc.self.Zone):
			inZone = append(inZone, s.ID)
		case !dl.denied[s.ID] || dl.tried[remoteRelaySource]:
		case svc.bucket.ServesZone(s.Zone):
			nearBucket = append(nearBucket, s.ID)
		default:
			others = append(others, s.ID)
		}
	}

	remote := slices.Concat(nearBucket, others)
	if len(remote) > 0 {
		dl.tried[remoteRelaySource] = true
	}
	if dl.tried[bucketSource] {
		return remote
	}
	dl.tried[bucketSource] = true

	self := []string{svc.self.ID}
	if svc.bucket.IsReadable(ctx, dl.digest) {
		return slices.Concat(self, inZone, remote)
	}
	return slices.Concat(inZone, self, remote) // this node's request may only end with its timeout
}

// openObjectAt makes the object, as node reads it, the download's stream.
func (dl *download) openObjectAt(ctx context.Context, node string, off int64) (io.ReadCloser, error) {
	q := blobRequest{node: node, digest: dl.digest, off: off, end: dl.requestEnd, cause: dl.CurrentCause(), isRepair: dl.isInBackground()}
	if q.end > 0 {
		q.partial = schedule.ShortRead
	}
	body, size, err := dl.svc.requestObject(ctx, q, dl.CurrentCause)
	if err != nil {
		return nil, err
	}
	if dl.size >= 0 && size != dl.size {
		_ = body.Close()
		dl.sizeMismatch = true
		return nil, fmt.Errorf("it has %d bytes there and %d elsewhere", size, dl.size)
	}
	dl.size = size
	dl.hasReadBucket = true

	if dl.storesCopy() {
		dl.joinChainAsOrigin(ctx, off)
	}
	q.node = peers.UpstreamID
	stream := dl.scheduleStream(ctx, body, q, sourceInfo{bucketReader: node}, deltas.Response{})
	defer dl.position.forgetSource()
	return dl.trackSource(stream, peers.UpstreamID), nil
}

// requestObject returns the bytes of the bucket's object that q selects, within the zone's rate limit, and the size of the
// whole blob. q.node is this node or a relay.
func (svc *Service) requestObject(ctx context.Context, q blobRequest, cause func() link.Cause) (_ link.Body, size int64, err error) {
	var body io.ReadCloser
	sender := q.node
	if q.node == svc.self.ID {
		body, size, err = svc.bucket.OpenObject(ctx, q.digest, q.off)
		if !svc.bucket.ServesZone(svc.self.Zone) {
			sender = peers.UpstreamID // the bytes cross a link
		}
	} else {
		q.isForObject = true
		body, size, err = svc.requestBlobWithTimeout(ctx, http.MethodGet, q) // requestBlob would blame the relay for a silent bucket
	}
	if err != nil {
		return nil, 0, err
	}

	length := q.lastByte(size) + 1 - q.off
	if q.end > 0 {
		body = objectPart{io.LimitReader(body, length), body}
	}
	return svc.links.LimitResponseBody(ctx, body, sender, length, cause, func() {}), size, nil
}

// objectPart ends with a range, because Bucket.OpenObject sends all the rest of an object.
type objectPart struct {
	io.Reader
	io.Closer
}

// serveObject is the relay's side. It stores nothing and asks no member, so requests cannot loop.
func (svc *Service) serveObject(w http.ResponseWriter, r *http.Request) error {
	q, err := parseBlobRequest(r)
	if err != nil {
		return err
	}
	if !svc.bucket.IsReadable(r.Context(), q.digest) {
		return errBucketFails
	}

	q.node = svc.self.ID
	body, size, err := svc.requestObject(r.Context(), q, func() link.Cause { return q.cause })
	if err != nil {
		return errBucketFails
	}
	defer body.Close()
	if err := q.checkOffset(size); err != nil {
		return err
	}

	// The requester notices wrong bytes too, but cannot examine the object.
	verifier := q.digest.Verifier()
	sent := svc.sendRange(w, r, q, io.TeeReader(body, verifier), size)
	if sent == size && !verifier.Verified() {
		svc.bucket.SuspectObject(q.digest)
	}
	return nil
}
