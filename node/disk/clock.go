package disk

import (
	"sync"
	"time"
)

// maxClockLag is how far the system clock may be behind Config.EarliestTime and still be used.
const maxClockLag = time.Minute

// useClock supplies the times of last use. While the system clock is evidently behind, as after a
// boot in 1970, it continues from the latest time that it knows of. A blob that is used then is
// newer than all others, instead of being the first to be evicted.
type useClock struct {
	earliest func() time.Time // Config.EarliestTime; may be nil

	mu     sync.Mutex
	newest time.Time // latest time of use seen on a file
	base   time.Time // the time from which the clock continues
	baseAt time.Time // when base was set; only its monotonic reading is used
}

// observe records a file's last-use time, if it is the newest seen so far.
func (c *useClock) observe(used time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if used.After(c.newest) {
		c.newest = used
	}
}

func (c *useClock) now() time.Time {
	system := time.Now()
	if c.earliest == nil {
		return system
	}
	known := c.earliest()
	if known.Sub(system) <= maxClockLag {
		return system
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.newest.After(known) {
		known = c.newest
	}
	if !c.baseAt.IsZero() {
		if continued := c.base.Add(time.Since(c.baseAt)); continued.After(known) {
			return continued
		}
	}
	// The step past known makes a new use differ from the one before it, which Remove relies on.
	c.base = known.Add(time.Millisecond)
	c.baseAt = time.Now()
	return c.base
}

// Now returns the time that a use of a blob would record: the system time, unless that is behind
// Config.EarliestTime.
func (s *Store) Now() time.Time { return s.clock.now() }
