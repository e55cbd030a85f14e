package download

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// A download has a client's priority only while a client waits for its stream. Otherwise it is background work: it
// keeps the repair rate, gives way on links, and ends if its blob could not stay.

// errAbandoned ends a download that nothing needs. A later one can resume it.
var errAbandoned = oci.ErrOverdue.Because("the download of the blob has ended: try again").Wrap(errNoReader)

// errNoReader identifies errAbandoned. A caller gets it only if it joined the download at the moment of its end.
var errNoReader = errors.New("no client was reading it")

// Abandon ends the download of d as if its readers had come a moment too late, and reports whether it was running.
// It lets tests cause that race.
func (svc *Service) Abandon(d digest.Digest) bool {
	f := svc.demands.summarize(d).fetcher
	if f != nil {
		f.mu.Lock()
		f.endErr = errAbandoned
		f.mu.Unlock()
		f.wake()
	}
	return f != nil
}

// isInBackground reports whether the download's stream is background work now.
func (dl *download) isInBackground() bool {
	return (dl.startsInBackground() || dl.wasDemoted.Load()) && !dl.clientWaiting.Load()
}

// CurrentCause returns the cause under which the download's cross-zone bytes are counted and
// prioritised. It is link.CausePull while a client waits.
func (dl *download) CurrentCause() link.Cause {
	switch {
	case dl.kind == forPush && (!dl.isLowPriority || !dl.clientWaiting.Load()):
		return link.CausePush
	case dl.isInBackground():
		return dl.backgroundCause()
	}
	return link.CausePull
}

func (dl *download) backgroundCause() link.Cause {
	if dl.startsInBackground() {
		return cmp.Or(dl.cause, link.CauseRepair)
	}
	return link.CauseRepair
}

// refuseIfItWouldEvict returns ErrDiskFull if the blob could not stay in the cache, and others would have to make
// room for it. Its clients are then served without a copy.
func (dl *download) refuseIfItWouldEvict(missing int64) error {
	if dl.svc.reconciler.FitsCache(dl.size) || dl.svc.local.Fits(missing) {
		return nil
	}
	if demands := dl.svc.demands.summarize(dl.digest); demands.mustStore || demands.isRequired() {
		return nil
	}
	return oci.ErrDiskFull
}

// unthrottle lifts the repair rate limit and the low priority from this node's transfers of d,
// because a client waits for the blob.
func (svc *Service) unthrottle(d digest.Digest) {
	if dl := svc.chains.lookup(d); dl != nil {
		dl.promote()
	}
	if clientWaiting, ok := svc.repairSends.Load(d); ok {
		clientWaiting.(*atomic.Bool).Store(true)
	}
}

// promote gives the stream a client's priority.
func (dl *download) promote() {
	if !dl.clientWaiting.Swap(true) && (dl.startsInBackground() || dl.wasDemoted.Load()) {
		dl.announcePriority()
	}
}

// demote makes the stream background work.
func (dl *download) demote() {
	if !dl.isInBackground() {
		dl.wasDemoted.Store(true)
		dl.clientWaiting.Store(false)
		dl.announcePriority()
	}
}

// announcePriority tells the stream's source whether a client waits, because the source may itself be downloading
// the blob. It sends a HEAD in the background, whose peers.RepairHeader or lack of it says so.
func (dl *download) announcePriority() {
	dl.position.mu.Lock()
	source, request := dl.position.source, dl.position.requestID
	dl.position.mu.Unlock()
	if source == "" {
		return // the next request carries its own priority
	}
	dl.svc.self.Tasks.Start(oci.WithRequestID(context.Background(), request), func(ctx context.Context) {
		dl.announcing.Lock()
		defer dl.announcing.Unlock()
		q := blobRequest{node: source, digest: dl.digest}
		if dl.isInBackground() {
			q.isRepair, q.cause = true, dl.backgroundCause()
		}
		if _, _, err := dl.svc.requestBlob(ctx, http.MethodHead, q); err != nil {
			dl.svc.self.Log.Debug("could not change the priority of a download at its source",
				"node", source, "digest", dl.digest, "error", err, "request", request)
		}
	})
}

// throttleInBackground limits body to the repair rate whenever the download is background work.
func (dl *download) throttleInBackground(ctx context.Context, body io.ReadCloser) io.ReadCloser {
	return backgroundBody{body, throttledReader{ctx, body, dl.svc.repairLimiter, &dl.clientWaiting}, dl}
}

type backgroundBody struct {
	io.ReadCloser
	throttled throttledReader
	dl        *download
}

func (b backgroundBody) Read(p []byte) (int, error) {
	if b.dl.isInBackground() {
		return b.throttled.Read(p)
	}
	return b.ReadCloser.Read(p)
}

// newRepairLimiter returns the limiter, in bytes per second, that all repairs of a node share. Its
// burst is the largest single read, and is small enough that the wait after a read does not look
// like a stall.
func newRepairLimiter(perSecond int64) *rate.Limiter {
	return rate.NewLimiter(rate.Limit(perSecond), int(max(4<<10, min(peers.CopyBufferSize, perSecond/8))))
}

// ThrottleCopy limits r, a copy of d that this node sends, to the repair rate until a client waits for d. Concurrent
// copies of one blob share that flag. Once the first has called release, the others cannot be unthrottled.
func (svc *Service) ThrottleCopy(ctx context.Context, d digest.Digest, r io.Reader) (throttled io.Reader, release func()) {
	clientWaiting, _ := svc.repairSends.LoadOrStore(d, new(atomic.Bool))
	throttled = throttledReader{ctx, r, svc.repairLimiter, clientWaiting.(*atomic.Bool)}
	return throttled, func() { svc.repairSends.CompareAndDelete(d, clientWaiting) }
}

// throttledReader reads at the repair rate until a client waits for the same blob.
type throttledReader struct {
	ctx           context.Context
	r             io.Reader
	limiter       *rate.Limiter
	clientWaiting *atomic.Bool
}

// Read implements io.Reader.
func (p throttledReader) Read(b []byte) (int, error) {
	if p.clientWaiting.Load() {
		return p.r.Read(b)
	}
	n, err := p.r.Read(b[:min(len(b), p.limiter.Burst())])
	if waitErr := p.limiter.WaitN(p.ctx, n); err == nil {
		err = waitErr
	}
	return n, err
}
