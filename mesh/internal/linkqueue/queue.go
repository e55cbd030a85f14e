package linkqueue

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// minLinkConcurrency and the maximum given to New bound how many copies this node sends to one other
	// zone at once. A few copies fill a slow link, and many would starve each other. The limit rises
	// while copies finish quickly, because small blobs are then bound by latency and not by
	// bandwidth.
	minLinkConcurrency = 4
	// fastCopyDuration is the time within which a copy must finish for the concurrency to rise.
	fastCopyDuration = time.Second
	// initialWindow and maxWindow bound how many bytes of awaited copies may be under way beyond that limit. The window
	// saves small blobs the round trips of the limit's rise. At first, it takes two seconds at 1 Mbit/s,
	// and eight on shared connections.
	initialWindow = 256 << 10
	maxWindow     = 4 << 20
	// minWindowShare is the least that a copy takes of the window. It is about the size of a handshake.
	minWindowShare = 4 << 10
	// sharedConnectionDiscount divides what a copy on a shared connection takes of the window.
	sharedConnectionDiscount = 4
	// maxLinkQueueLen limits the copies that wait for one link. Further copies are left to the next
	// reconcile pass.
	maxLinkQueueLen = 1024
	// fifoTurnInterval prevents starvation: every nth slot goes to the oldest waiting copy, even if
	// a push waits for another.
	fifoTurnInterval = 4
)

// ErrBusy means that a link's queue is full, or that a push has waited too long in it.
var ErrBusy = errors.New("too many copies wait for the link to another zone")

// Queues holds the queue of outgoing copies for each other zone.
type Queues struct {
	log            *slog.Logger
	maxConcurrency int

	mu     sync.Mutex
	byZone map[string]*Queue
}

// New returns queues that each let at most maxConcurrency copies be sent at once, and as many small ones in their window.
func New(maxConcurrency int, log *slog.Logger) *Queues {
	return &Queues{log: log, maxConcurrency: maxConcurrency, byZone: map[string]*Queue{}}
}

// Queue limits the copies that this node sends to one other zone at once.
type Queue struct {
	maxConcurrency int

	mu          sync.Mutex
	concurrency int     // current limit for inFlight
	inFlight    int     // copies being sent
	window      int64   // current limit for windowUsed
	windowUsed  int64   // bytes of the copies in flight that exceed concurrency
	load        int64   // bytes of the copies that are in flight or waiting
	turns       int     // slots granted so far
	waiting     []*Copy // in order of arrival
	warnedFull  bool    // the warning about a full queue was logged since the queue was last empty
}

// Copy is a copy that waits for a slot on its link.
type Copy struct {
	IsAwaited func() bool // reports whether a push waits for the copy
	IsRepair  bool        // repairs are few at a time, so they are queued even if the queue is full
	Size      int64       // of the blob, in bytes; 0 if it is unknown
	// SharesConnection says that the copy takes one of a few connections, where TCP holds it back if the link is full.
	SharesConnection bool

	granted     chan struct{}
	windowShare int64 // bytes that the copy takes of the window; 0 if it is within the concurrency
}

// windowCost returns the bytes that the copy takes of the window.
func (t *Copy) windowCost() int64 {
	if t.SharesConnection {
		return max(t.Size, minWindowShare) / sharedConnectionDiscount
	}
	return max(t.Size, minWindowShare)
}

// forZone returns the queue for a zone, and creates it on first use.
func (l *Queues) forZone(zone string) *Queue {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byZone[zone] == nil {
		l.byZone[zone] = &Queue{concurrency: minLinkConcurrency, maxConcurrency: l.maxConcurrency, window: initialWindow}
	}
	return l.byZone[zone]
}

// FindLeastBusy returns the first of the zones with the fewest bytes in flight or waiting. zones must not be empty.
func (l *Queues) FindLeastBusy(zones []string) string {
	return slices.MinFunc(zones, func(a, b string) int {
		return cmp.Compare(l.forZone(a).measureLoad(), l.forZone(b).measureLoad())
	})
}

func (q *Queue) measureLoad() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.load
}

// Acquire waits for a slot to send a copy to zone. The caller must call Release on the returned
// queue. Copies that a push waits for go first, and fail with ErrBusy after timeout.
func (l *Queues) Acquire(ctx context.Context, zone string, waiter *Copy, timeout time.Duration) (*Queue, error) {
	queue := l.forZone(zone)
	waiter.granted = make(chan struct{})
	if !queue.enqueue(waiter) {
		l.warnQueueFull(queue, zone)
		return nil, ErrBusy
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		select {
		case <-waiter.granted:
			return queue, nil
		case <-ctx.Done():
			return nil, queue.cancelWait(waiter, context.Cause(ctx))
		case <-timer.C:
			if waiter.IsAwaited() {
				return nil, queue.cancelWait(waiter, ErrBusy)
			}
		}
	}
}

// warnQueueFull logs that the queue is full, so that copies are left to later repairs. It does not log again
// until the queue has emptied.
func (l *Queues) warnQueueFull(queue *Queue, zone string) {
	queue.mu.Lock()
	warned := queue.warnedFull
	queue.warnedFull = true
	queue.mu.Unlock()
	if !warned {
		l.log.Warn("the link to another zone is too slow for what is pushed: copies are made there later, as repairs",
			"zone", zone, "waiting", maxLinkQueueLen)
	}
}

// enqueue adds t to the queue, or returns false if the queue is full.
func (q *Queue) enqueue(t *Copy) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) >= maxLinkQueueLen && !t.IsRepair {
		return false
	}
	q.waiting = append(q.waiting, t)
	q.load += t.Size
	q.admitWaiting()
	return true
}

// cancelWait removes t from the queue or, if t was just granted a slot, releases that slot. It returns cause.
func (q *Queue) cancelWait(t *Copy, cause error) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i, other := range q.waiting {
		if other == t {
			q.waiting = append(q.waiting[:i], q.waiting[i+1:]...)
			q.load -= t.Size
			return cause
		}
	}
	q.freeSlot(t)
	q.admitWaiting()
	return cause
}

// Release frees the slot of t. If the copy was created, its duration raises or lowers the link's
// concurrency and window. On a shared connection, a slow failure lowers them too, because the copies may have starved each other.
func (q *Queue) Release(t *Copy, created bool, took time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	isFast := took < fastCopyDuration
	switch {
	case !created && (isFast || !t.SharesConnection):
	case isFast:
		q.widenWindow(t)
		q.concurrency = min(q.concurrency+1, q.maxConcurrency)
	default:
		q.concurrency = max(q.concurrency/2, minLinkConcurrency)
		q.window = 0
	}

	q.freeSlot(t)
	q.admitWaiting()
}

// widenWindow counts the fast copy t, if the window was what held copies back. The caller holds q.mu.
func (q *Queue) widenWindow(t *Copy) {
	needsWindow := t.windowShare > 0 || q.inFlight >= q.maxConcurrency
	if needsWindow && q.windowUsed >= q.window/2 {
		q.window = min(q.window+t.windowCost(), maxWindow)
	}
}

// freeSlot undoes the admission of t. The caller holds q.mu.
func (q *Queue) freeSlot(t *Copy) {
	q.inFlight--
	q.load -= t.Size
	q.windowUsed -= t.windowShare
}

// admitWaiting grants free slots to waiting copies. The caller holds q.mu.
func (q *Queue) admitWaiting() {
	for len(q.waiting) > 0 {
		i := q.nextToAdmit()
		if q.inFlight >= q.concurrency && !q.tryWindow(q.waiting[i]) {
			break
		}
		close(q.waiting[i].granted)
		q.waiting = append(q.waiting[:i], q.waiting[i+1:]...)
		q.inFlight++
		q.turns++
	}
	q.warnedFull = q.warnedFull && len(q.waiting) > 0
}

// tryWindow reports whether t may be sent beyond the concurrency, and if so takes its share of the window.
func (q *Queue) tryWindow(t *Copy) bool {
	share := t.windowCost()
	fits := t.Size > 0 && q.windowUsed+share <= q.window && q.inFlight < 2*q.maxConcurrency
	if !fits || !t.IsAwaited() {
		return false
	}

	t.windowShare = share
	q.windowUsed += share
	return true
}

// nextToAdmit returns the index of the waiting copy that gets the next slot.
func (q *Queue) nextToAdmit() int {
	if q.turns%fifoTurnInterval == fifoTurnInterval-1 {
		return 0
	}
	for i, t := range q.waiting {
		if t.IsAwaited() {
			return i
		}
	}
	return 0
}
