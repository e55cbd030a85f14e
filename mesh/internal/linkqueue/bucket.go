package linkqueue

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// MinGrant and maxGrant bound the size of one grant, which is otherwise a sixteenth of a
	// second's bytes. Small grants keep a high-priority request from waiting long behind another
	// grant, and let a low rate reach many streams before they count as stalled.
	MinGrant = 4 << 10
	maxGrant = 4 << 20

	// fifoGrantInterval prevents starvation: every nth grant goes to the oldest request, whatever
	// its priority. A stream that got nothing would look dead to the nodes that follow it, and be
	// restarted elsewhere.
	fifoGrantInterval = 16
)

// GrantSize returns the most bytes that a bucket with the given rate grants at once.
func GrantSize(perSecond int64) int64 { return max(MinGrant, min(maxGrant, perSecond/16)) }

// Bucket is a token bucket of bytes. It serves the highest priority (the lowest number)
// first, and within a priority the oldest request. Its burst is one grant.
type Bucket struct {
	mu      sync.Mutex
	limit   *rate.Limiter
	waiting []*bucketRequest // in order of arrival
	grants  int              // number of grants so far
	timer   *time.Timer
}

// bucketRequest is a request that waits in a Bucket.
type bucketRequest struct {
	priority int
	since    time.Time
	bytes    int64         // bytes requested; once granted, the bytes granted
	granted  chan struct{} // closed when the request is granted
}

// NewBucket returns a full bucket that grants perSecond bytes a second.
func NewBucket(perSecond int64) *Bucket {
	b := &Bucket{limit: rate.NewLimiter(rate.Limit(perSecond), int(GrantSize(perSecond)))}
	b.timer = time.AfterFunc(time.Hour, b.onRefill)
	b.timer.Stop()
	return b
}

// SetRate changes the rate, also for requests that are already waiting.
func (b *Bucket) SetRate(perSecond int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.limit.Limit() != rate.Limit(perSecond) {
		b.limit.SetLimit(rate.Limit(perSecond))
		b.limit.SetBurst(int(GrantSize(perSecond)))
		b.grantWaiting()
	}
}

// Take waits until up to n bytes are granted, and returns how many, at most the bucket's burst size. n must
// be positive. since is when the caller first began to wait, which orders requests of the same priority. If
// ctx ends first, Take returns the context's error and takes nothing.
func (b *Bucket) Take(ctx context.Context, priority int, since time.Time, n int64) (int64, error) {
	c := &bucketRequest{priority: priority, since: since, bytes: n, granted: make(chan struct{})}
	b.mu.Lock()
	b.waiting = append(b.waiting, c)
	b.grantWaiting()
	b.mu.Unlock()
	select {
	case <-c.granted:
		return c.bytes, nil
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.waiting, c)
	if i < 0 { // granted just as ctx ended
		return c.bytes, nil
	}
	b.waiting = slices.Delete(b.waiting, i, i+1)
	b.grantWaiting() // the next request may be small enough to grant now
	return 0, context.Cause(ctx)
}

// Waiting returns the number of requests that wait for a grant.
func (b *Bucket) Waiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.waiting)
}

// onRefill runs when the timer signals that there are enough tokens for the next request.
func (b *Bucket) onRefill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.grantWaiting()
}

// grantWaiting grants requests while there are tokens, and then sets the timer for the next one. The
// caller holds b.mu.
func (b *Bucket) grantWaiting() {
	b.timer.Stop()
	for now := time.Now(); len(b.waiting) > 0; {
		i := b.nextToGrant()
		c := b.waiting[i]
		c.bytes = min(c.bytes, int64(b.limit.Burst()))
		if !b.limit.AllowN(now, int(c.bytes)) {
			short := (float64(c.bytes) - b.limit.TokensAt(now)) / float64(b.limit.Limit())
			b.timer.Reset(time.Duration(short*float64(time.Second)) + time.Microsecond)
			return
		}
		b.waiting = slices.Delete(b.waiting, i, i+1)
		b.grants++
		close(c.granted)
	}
}

// nextToGrant returns the index of the waiting request to serve next.
func (b *Bucket) nextToGrant() int {
	fair := b.grants%fifoGrantInterval == fifoGrantInterval-1
	best := 0
	for i, c := range b.waiting {
		first := b.waiting[best]
		if better := c.priority < first.priority && !fair; better || ((fair || c.priority == first.priority) && c.since.Before(first.since)) {
			best = i
		}
	}
	return best
}
