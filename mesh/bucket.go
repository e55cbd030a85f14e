package mesh

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// minGrant and maxGrant bound what a bucket grants at once, which is a
	// sixteenth of a second's bytes: a request with more right waits no
	// longer than that for a grant under way, and a low rate still reaches
	// many streams within the time after which a source counts as silent.
	minGrant = 4 << 10
	maxGrant = 4 << 20

	// fifoGrantInterval is every how many grants one goes to the request that waits longest,
	// whatever for: a stream that gets nothing at all looks dead to those that
	// follow it, and is begun again elsewhere.
	fifoGrantInterval = 16
)

// grantSize returns how many bytes a bucket of this rate grants at once.
func grantSize(perSecond int64) int64 { return max(minGrant, min(maxGrant, perSecond/16)) }

// priorityBucket is a token bucket whose tokens are bytes, with a right of way: they
// go to the lowest rank first, and within it to the request that waits longest. It
// holds no more than one grant.
type priorityBucket struct {
	mu      sync.Mutex
	limit   *rate.Limiter
	waiting []*bucketRequest // in order of arrival
	grants  int              // so far
	timer   *time.Timer
}

// bucketRequest is a request that waits for bytes.
type bucketRequest struct {
	priority int
	since    time.Time
	bytes    int64         // wanted; once granted, how many were
	granted  chan struct{} // closed then
}

func newPriorityBucket(perSecond int64) *priorityBucket {
	b := &priorityBucket{limit: rate.NewLimiter(rate.Limit(perSecond), int(grantSize(perSecond)))}
	b.timer = time.AfterFunc(time.Hour, b.onRefill)
	b.timer.Stop()
	return b
}

// setRate changes the rate for those that wait already, too.
func (b *priorityBucket) setRate(perSecond int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.limit.Limit() != rate.Limit(perSecond) {
		b.limit.SetLimit(rate.Limit(perSecond))
		b.limit.SetBurst(int(grantSize(perSecond)))
		b.grantWaiting()
	}
}

// take waits for up to n bytes, n above 0, and returns how many are granted:
// one grant at most. A node that waited elsewhere before says since when. An error
// is ctx's; nothing is taken then.
func (b *priorityBucket) take(ctx context.Context, priority int, since time.Time, n int64) (int64, error) {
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
	if i < 0 { // granted at the last moment
		return c.bytes, nil
	}
	b.waiting = slices.Delete(b.waiting, i, i+1)
	b.grantWaiting() // the next one may want less
	return 0, context.Cause(ctx)
}

func (b *priorityBucket) onRefill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.grantWaiting()
}

// grantWaiting grants as much as there is, and comes back when there is more. The caller
// holds mu.
func (b *priorityBucket) grantWaiting() {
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

// nextToGrant returns the claim that is served next.
func (b *priorityBucket) nextToGrant() int {
	fair := b.grants%fifoGrantInterval == fifoGrantInterval-1
	best := 0
	for i, c := range b.waiting {
		first := b.waiting[best]
		if better := c.priority < first.priority && !fair; better || (fair || c.priority == first.priority) && c.since.Before(first.since) {
			best = i
		}
	}
	return best
}
