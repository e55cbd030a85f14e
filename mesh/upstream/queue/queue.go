package queue

import (
	"context"
	"math"
	"sync"
	"time"
)

// Priority says who waits for a transfer.
type Priority int

const (
	Client     Priority = iota // a client waits
	Recall                     // a site replaces a blocked image
	Background                 // a release, a sync or a pin
	priorities
)

// Kind says what a request asks for.
type Kind int

const (
	Lookup Kind = iota // a manifest, a list or a size
	Blob
	Range // a part of a blob, whose download decides how many it needs
)

// UnknownSize stands for the size of a blob that no manifest names. Such a blob counts as large.
const UnknownSize = math.MaxInt64

// Request describes a transfer that waits for its turn.
type Request struct {
	Priority Priority
	Kind     Kind
	Size     int64 // of a blob, in bytes

	// Streams, unless 0, replaces DefaultStreams, and also holds after BackOff. A site sets it by its rate.
	Streams int
	// MaxBytes is optional, and limits the window of the request's lane, for a rate or a budget: bytes under way cross
	// the link even if nobody reads them. It is called under the queue's lock.
	MaxBytes func() int64
	// HasUsedLink is optional, and is asked at the end. A blob that had arrived during the wait would make a thin link
	// look fast.
	HasUsedLink func() bool
}

const (
	// DefaultStreams is how many transfers of a lane run at once whatever their size. Several fill a long link.
	DefaultStreams = 4
	// MaxTransfers is how many transfers of a lane run at once however small they are.
	MaxTransfers = 128

	// After BackOff, a lane runs so many transfers at once. That doubles with each recoveryInterval without another.
	limitedClientTransfers     = 4
	limitedBackgroundTransfers = 2
	recoveryInterval           = 20 * time.Second
)

// Queue is safe for concurrent use, and starts no goroutine. The zero value is ready to use.
type Queue struct {
	share share

	mu          sync.Mutex
	lanes       [priorities][laneKinds]lane
	backedOffAt time.Time
}

// Admit waits until the transfer may start. The caller must call release when it has ended, and may do so more than once.
func (q *Queue) Admit(ctx context.Context, r Request) (release func(), err error) {
	t := newTransfer(r)
	l := &q.lanes[r.Priority][t.laneKind]

	q.mu.Lock()
	l.enqueue(t, time.Now())
	l.admitWaiting(q.maxTransfers(r.Priority), time.Now())
	q.mu.Unlock()

	release = sync.OnceFunc(func() {
		isSample := ctx.Err() == nil && (r.HasUsedLink == nil || r.HasUsedLink())

		q.mu.Lock()
		defer q.mu.Unlock()

		l.remove(t, isSample, time.Now())
		l.admitWaiting(q.maxTransfers(r.Priority), time.Now())
	})

	select {
	case <-t.admitted:
		return release, nil
	case <-ctx.Done():
		release()
		return nil, context.Cause(ctx)
	}
}

// BackOff notes that the upstream has refused a request as one too many, or may be overloaded.
func (q *Queue) BackOff() {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.backedOffAt = time.Now()
}

// maxTransfers returns how many transfers a lane of the priority may run now. The caller holds q.mu.
func (q *Queue) maxTransfers(p Priority) int {
	limit := limitedBackgroundTransfers
	if p == Client {
		limit = limitedClientTransfers
	}

	for calm := time.Since(q.backedOffAt); calm >= recoveryInterval && limit < MaxTransfers; calm -= recoveryInterval {
		limit *= 2
	}
	return limit
}
