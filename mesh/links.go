package mesh

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
)

const (
	// minLinkConcurrency is how many copies are on their way from this node to one other
	// zone at least, before others wait: few fill a thin link, and many starve each
	// other there. There may be up to maxCopies where each is quickly done, since
	// small blobs then wait for the way and not for the link.
	minLinkConcurrency = 4
	maxLinkConcurrency = maxPlacements
	// fastCopyDuration is how soon a copy is made where the link has room for more.
	fastCopyDuration = time.Second
	// maxLinkQueueLen bounds the copies that wait for the link to one other zone. What
	// finds no place is left to the next pass of Reconcile.
	maxLinkQueueLen = 1024
	// fifoTurnInterval is every how many turns one goes to the copy that waits longest,
	// though a push may wait for another one.
	fifoTurnInterval = 4
)

// errLinkBusy ends the wait for a link.
var errLinkBusy = errors.New("too many copies wait for the link to another zone")

// linkQueues is the ways from this node to the other zones.
type linkQueues struct {
	log *slog.Logger

	mu     sync.Mutex
	byZone map[string]*linkQueue
}

// linkQueue bounds the copies that are on their way to one other zone.
type linkQueue struct {
	mu          sync.Mutex
	concurrency int           // how many there may be now
	inFlight    int           // how many there are
	turns       int           // so far
	waiting     []*queuedCopy // in order of arrival
	warnedFull  bool          // that the queue is full, since it was last empty
}

// queuedCopy is a copy that waits for its link.
type queuedCopy struct {
	isAwaited func() bool // a push waits for it
	isRepair  bool        // which are few at once, and always find a place
	granted   chan struct{}
}

// forZone returns that to a zone of the mesh.
func (l *linkQueues) forZone(zone string) *linkQueue {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byZone == nil {
		l.byZone = map[string]*linkQueue{}
	}
	if l.byZone[zone] == nil {
		l.byZone[zone] = &linkQueue{concurrency: minLinkConcurrency}
	}
	return l.byZone[zone]
}

// acquire waits until a copy may be sent to another zone; leave is to follow. The
// copies that pushes wait for come first, and wait for patience at most.
func (l *linkQueues) acquire(ctx context.Context, zone string, t *queuedCopy, timeout time.Duration) (*linkQueue, error) {
	k := l.forZone(zone)
	t.granted = make(chan struct{})
	if !k.enqueue(t) {
		l.warnQueueFull(k, zone)
		return nil, errLinkBusy
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		select {
		case <-t.granted:
			return k, nil
		case <-ctx.Done():
			return nil, k.cancelWait(t, context.Cause(ctx))
		case <-timer.C:
			if t.isAwaited() {
				return nil, k.cancelWait(t, errLinkBusy)
			}
		}
	}
}

// warnQueueFull says once that copies are left to repairs.
func (l *linkQueues) warnQueueFull(k *linkQueue, zone string) {
	k.mu.Lock()
	told := k.warnedFull
	k.warnedFull = true
	k.mu.Unlock()
	if !told {
		l.log.Warn("the link to another zone is too slow for what is pushed: copies are made there later, as repairs",
			"zone", zone, "waiting", maxLinkQueueLen)
	}
}

// enqueue reports whether there was a place for t.
func (k *linkQueue) enqueue(t *queuedCopy) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.waiting) >= maxLinkQueueLen && !t.isRepair {
		return false
	}
	k.waiting = append(k.waiting, t)
	k.admitWaiting()
	return true
}

// cancelWait takes t out of the queue and returns why; its turn may have come just now.
func (k *linkQueue) cancelWait(t *queuedCopy, cause error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	for i, other := range k.waiting {
		if other == t {
			k.waiting = append(k.waiting[:i], k.waiting[i+1:]...)
			return cause
		}
	}
	k.inFlight--
	k.admitWaiting()
	return cause
}

// release ends the turn of a copy. Where it was made, how long that took says
// whether the link bears more of them at once.
func (k *linkQueue) release(created bool, took time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.inFlight--
	switch {
	case !created:
	case took < fastCopyDuration:
		k.concurrency = min(k.concurrency+1, maxLinkConcurrency)
	default:
		k.concurrency = max(k.concurrency/2, minLinkConcurrency)
	}
	k.admitWaiting()
}

// admitWaiting lets in whom there is room for. The caller holds mu.
func (k *linkQueue) admitWaiting() {
	for k.inFlight < k.concurrency && len(k.waiting) > 0 {
		i := k.nextToAdmit()
		close(k.waiting[i].granted)
		k.waiting = append(k.waiting[:i], k.waiting[i+1:]...)
		k.inFlight++
		k.turns++
	}
	k.warnedFull = k.warnedFull && len(k.waiting) > 0
}

// nextToAdmit returns whose turn it is.
func (k *linkQueue) nextToAdmit() int {
	if k.turns%fifoTurnInterval == fifoTurnInterval-1 {
		return 0
	}
	for i, t := range k.waiting {
		if t.isAwaited() {
			return i
		}
	}
	return 0
}
