package deltas

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A delta needs its whole blob. A sender that is still fetching the blob, from its zone, another zone or an upstream, holds
// it open as it would for a plain response. So the download starts, keeps its priority and detects loops as for any reader.
// The sender defers the request only while that download is alive.

const (
	// arrivalPollInterval is how often a sender checks whether the blob has arrived.
	arrivalPollInterval = 50 * time.Millisecond
	// arrivalGracePeriod is how long after its first bytes a blob may arrive before the sender decides whether to wait.
	arrivalGracePeriod = time.Second
	// maxArrivalWait limits a deferral, however steadily the blob arrives.
	// The requester gets no byte meanwhile, so a source that only trickles must not hold it for ever.
	maxArrivalWait = time.Hour
	// minArrivalSpeedup is how many times faster than its own link a blob must arrive for a requester in a hurry to wait.
	// The wait then takes at most half of the time that the whole blob would need on the requester's link.
	minArrivalSpeedup = 2
	// maxWaitDepth limits the senders in a row that each wait for the next. Senders that wait in a circle count each other
	// with every keep-alive, and so reach it within seconds.
	maxWaitDepth = 7
)

// arrival is a blob on its way to this node.
type arrival struct {
	service *Service
	digest  digest.Digest
	cancel  context.CancelFunc
	holding sync.WaitGroup

	opened chan struct{} // closed once the first bytes are here, or err is set
	kind   BlobKind      // valid once opened is closed
	err    error         // valid once opened is closed
}

// startArrival opens the blob d in the background, and keeps it open until close.
func (s *Service) startArrival(ctx context.Context, d digest.Digest, read oci.Read, open oci.BlobOpener) *arrival {
	ctx, cancel := context.WithCancel(ctx)
	a := &arrival{service: s, digest: d, cancel: cancel, opened: make(chan struct{})}
	a.holding.Go(func() {
		var blob io.ReadCloser
		if blob, a.err = open(ctx, read); a.err != nil {
			close(a.opened)
			return
		}
		a.holding.Go(func() {
			<-ctx.Done()
			_ = blob.Close() // also unblocks readBlobKind
		})
		a.kind = readBlobKind(blob)
		close(a.opened)
	})
	return a
}

// close releases the blob. Its download may go on.
func (a *arrival) close() {
	a.cancel()
	a.holding.Wait()
}

func (a *arrival) isOpened() bool {
	select {
	case <-a.opened:
		return true
	default:
		return false
	}
}

func (a *arrival) isComplete() bool { return a.service.local.Has(a.digest) }

// isAlive reports whether the download makes progress, here or at a sender that does not itself wait in a circle.
func (a *arrival) isAlive() bool {
	return a.service.transport.IsArriving(a.digest) && a.service.waitDepths.get(a.digest) < maxWaitDepth
}

// waitDecision is what a sender does about a blob that it lacks.
type waitDecision int

const (
	hasArrived    waitDecision = iota // the delta can start
	deferRequest                      // the requester waits for it
	skipWait                          // it is not coming, or too slowly
	skipEmptyBase                     // it is compressed, and the requester has no layer to start from
)

// decideWait watches the arrival until it is clear whether the requester of q should wait. Until the download shows a sign
// of life, the request blocks as a plain one would, so a missing blob or a silent upstream gives the usual error.
func (a *arrival) decideWait(ctx context.Context, q Request, hasLayerBase bool) waitDecision {
	began := time.Now()
	var openedAt time.Time
	var bytesWhenOpened int64
	for {
		isOpened := a.isOpened()
		if isOpened && openedAt.IsZero() {
			openedAt = time.Now()
			bytesWhenOpened = a.service.transport.ReceivedBytes(a.digest)
		}
		switch elapsed := time.Since(openedAt); {
		case isOpened && a.err != nil, ctx.Err() != nil:
			return skipWait
		case a.isComplete():
			return hasArrived
		case !isOpened:
			// A download without bytes is alive if this node waits for a delta itself.
			if q.waitsForDelta && hasLayerBase && time.Since(began) >= arrivalGracePeriod && a.isAlive() {
				return deferRequest
			}
		case !hasLayerBase && a.kind != RawBlob:
			return skipEmptyBase
		case elapsed < arrivalGracePeriod:
		case !a.isAlive():
			return skipWait
		case q.waitsForDelta:
			return deferRequest
		case !q.isMuchSlowerThan(a.service.transport.ReceivedBytes(a.digest)-bytesWhenOpened, elapsed):
			return skipWait
		default:
			return deferRequest // the receiver gives up by itself when the wait costs more than it saves
		}
		a.pause(ctx, isOpened)
	}
}

// pause waits for arrivalPollInterval, or for the first bytes if they have not come.
func (a *arrival) pause(ctx context.Context, isOpened bool) {
	opened := a.opened
	if isOpened {
		opened = nil
	}
	select {
	case <-opened:
	case <-ctx.Done():
	case <-time.After(arrivalPollInterval):
	}
}

// isMuchSlowerThan reports whether the requester's link carries far less than the given bytes in that time. A requester in
// a hurry wants deltas of blobs that take its link at least a second, so minDeltaSize is an upper bound for its speed.
func (q Request) isMuchSlowerThan(bytes int64, elapsed time.Duration) bool {
	return float64(bytes) >= minArrivalSpeedup*float64(max(q.minDeltaSize, MinAwaitedBlobSize))*elapsed.Seconds()
}

// errWaitTooLong ends a deferral for good, so that the requester asks for the blob itself.
var errWaitTooLong = errors.New("the blob has not arrived in time")

// await returns nil once the blob is here, or its download has been dead for Timeouts.Stall. The requester's next request is
// then decided anew. It counts the signs of life in progress.
func (a *arrival) await(ctx context.Context, progress *atomic.Int64) error {
	began := time.Now()
	lastAlive := began
	for ctx.Err() == nil && !a.isComplete() && time.Since(lastAlive) < a.service.self.Timeouts.Stall {
		if time.Since(began) >= maxArrivalWait || a.service.waitDepths.get(a.digest) >= maxWaitDepth {
			return errWaitTooLong
		}
		if a.isAlive() {
			lastAlive = time.Now()
			progress.Add(1)
		}
		select {
		case <-ctx.Done():
		case <-time.After(deltaKeepAliveInterval / 4):
		}
	}
	return nil
}

// waitDepths holds, for each blob whose delta this node waits for, how many senders in a row wait for the blob themselves.
// The zero value is ready to use.
type waitDepths struct {
	byDigest sync.Map // the values are of type int
}

func (w *waitDepths) get(d digest.Digest) int {
	stored, _ := w.byDigest.Load(d)
	depth, _ := stored.(int)
	return depth
}

func (w *waitDepths) set(d digest.Digest, depth int) {
	if depth == 0 {
		w.byDigest.Delete(d)
	} else {
		w.byDigest.Store(d, depth)
	}
}
