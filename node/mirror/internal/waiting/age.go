package waiting

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// A node asks the mesh's clocks for the age of a record only when it first meets that record, and counts on with its
// monotonic clock. So no jump of a clock ends a wait on a running node, and after a restart most clocks must agree on it.
// Log time would not do: it follows a leader that is less than an hour ahead, and stands still while nothing is written.

// ClockReader returns the time according to the mesh's clocks. metadata.Catalog.ReadClocks is one.
type ClockReader func(context.Context) (metadata.TimeRange, error)

const (
	readingTTL = time.Minute         // how long one answer of the clocks serves many records
	failureTTL = time.Second         // the same for a failure
	originTTL  = 30 * 24 * time.Hour // since a record's age was last asked for

	maxOrigins = 50_000
)

// reading is the mesh's time at one moment of the monotonic clock.
type reading struct {
	metadata.TimeRange
	at time.Time
}

// ageKey names a record with the time at which it was made, in Unix nanoseconds.
type ageKey struct {
	Tag
	digest digest.Digest
	seen   int64
}

// ages measures how old records are.
type ages struct {
	readClock ClockReader
	origins   work.Cache[ageKey, time.Time] // when each record was made, on the monotonic clock

	mu      lock.Mutex // held while the clocks are asked
	last    reading
	lastErr error
}

// readTime returns the mesh's time now.
func (a *ages) readTime(ctx context.Context) (reading, error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	ttl := readingTTL
	if a.lastErr != nil {
		ttl = failureTTL
	}
	if time.Since(a.last.at) >= ttl {
		a.last.TimeRange, a.lastErr = a.readClock(ctx)
		a.last.at = time.Now()
	}

	now := time.Now()
	passed := now.Sub(a.last.at)
	return reading{metadata.TimeRange{Earliest: a.last.Earliest.Add(passed), Latest: a.last.Latest.Add(passed)}, now}, a.lastErr
}

// begin notes that a record was made at the moment of now.
func (a *ages) begin(key ageKey, now reading) { a.origins.Put(key, now.at, originTTL) }

// measure returns the age that a record has at least. It is 0 while the clocks cannot be read.
func (a *ages) measure(ctx context.Context, key ageKey) time.Duration {
	origin, isKnown := a.origins.Get(key)
	if !isKnown {
		now, err := a.readTime(ctx)
		if err != nil {
			return 0
		}
		// A record from the future was made with a wrong clock, and waits from now.
		origin = now.at.Add(-max(0, now.Earliest.Sub(time.Unix(0, key.seen))))
	}

	a.origins.Put(key, origin, originTTL)
	return time.Since(origin)
}
