package mesh

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
)

const (
	// minLinkConcurrency and maxLinkConcurrency bound how many copies this node sends to one other
	// zone at once. A few copies fill a slow link, and many would starve each other. The limit rises
	// while copies finish quickly, because small blobs are then bound by latency and not by
	// bandwidth.
	minLinkConcurrency = 4
	maxLinkConcurrency = maxPlacements
	// fastCopyDuration is the time within which a copy must finish for the concurrency to rise.
	fastCopyDuration = time.Second
	// maxLinkQueueLen limits the copies that wait for one link. Further copies are left to the next
	// reconcile pass.
	maxLinkQueueLen = 1024
	// fifoTurnInterval prevents starvation: every nth slot goes to the oldest waiting copy, even if
	// a push waits for another.
	fifoTurnInterval = 4
)

// errLinkBusy means that a link's queue is full, or that a push has waited too long in it.
var errLinkBusy = errors.New("too many copies wait for the link to another zone")

// linkQueues holds the queue of outgoing copies for each other zone.
type linkQueues struct {
	log *slog.Logger

	mu     sync.Mutex
	byZone map[string]*linkQueue
}

// linkQueue limits the copies that this node sends to one other zone at once.
type linkQueue struct {
	mu          sync.Mutex
	concurrency int           // current limit for inFlight
	inFlight    int           // copies being sent
	turns       int           // slots granted so far
	waiting     []*queuedCopy // in order of arrival
	warnedFull  bool          // the warning about a full queue was logged since the queue was last empty
}

// queuedCopy is a copy that waits for a slot on its link.
type queuedCopy struct {
	isAwaited func() bool // reports whether a push waits for the copy
	isRepair  bool        // repairs are few at a time, so they are queued even if the queue is full
	granted   chan struct{}
}

// forZone returns the queue for a zone, and creates it on first use.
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

// acquire waits for a slot to send a copy to zone. The caller must call release on the returned
// queue. Copies that a push waits for go first, and fail with errLinkBusy after timeout.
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

// warnQueueFull logs that copies are being left to repairs, once until the queue has emptied.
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

// enqueue adds t to the queue, or returns false if the queue is full.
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

// cancelWait removes t from the queue, or releases its slot if that was granted just now. It returns
// cause.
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

// release frees a copy's slot. If the copy was created, its duration raises or lowers the link's
// concurrency.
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

// admitWaiting grants free slots to waiting copies. The caller holds k.mu.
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

// nextToAdmit returns the index of the waiting copy that gets the next slot.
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
