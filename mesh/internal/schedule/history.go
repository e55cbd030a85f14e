package schedule

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// historyTTL is how long the result of a trial, or the finding that a holder is slow, stays valid.
	historyTTL = 5 * time.Minute
	// A holder is avoided once it was slow in minSlowDownloads in a row. It is reported if it also sent less than
	// MaxSlowRate bytes per second: a faster one is more likely busy than broken.
	minSlowDownloads = 2
	MaxSlowRate      = 2 << 20
)

// History is what the downloads of one node have learnt. It has at most one entry for each zone and member. It is
// safe for concurrent use, and the zero value is ready to use.
type History struct {
	mu    sync.Mutex
	links map[string]*Link
	slow  map[string]slowHolder
}

type slowHolder struct {
	rate      float64 // bytes per second
	downloads int     // in a row in which it was slow
	at        time.Time
}

// Link returns the state of the way from a zone to this node.
func (h *History) Link(zone string) *Link {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.links == nil {
		h.links = map[string]*Link{}
	}
	if h.links[zone] == nil {
		h.links[zone] = &Link{}
	}
	return h.links[zone]
}

// SlowHolders returns the sorted IDs of the nodes in this zone that have repeatedly sent blobs far more slowly than
// other holders.
func (h *History) SlowHolders(now time.Time) (ids []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, holder := range h.slow {
		if holder.downloads >= minSlowDownloads && holder.rate < MaxSlowRate && now.Sub(holder.at) < historyTTL {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

func (h *History) wasSlow(id string, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.slow[id].downloads >= minSlowDownloads && now.Sub(h.slow[id].at) < historyTTL
}

// recordHolder notes the rate of a holder in one download. A slow holder is cleared only by a far higher rate,
// because most downloads have nothing to compare it with.
func (h *History) recordHolder(id string, rate float64, isSlow bool, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.slow, func(_ string, holder slowHolder) bool { return now.Sub(holder.at) >= historyTTL })
	if h.slow == nil {
		h.slow = map[string]slowHolder{}
	}
	if isSlow {
		h.slow[id] = slowHolder{rate, h.slow[id].downloads + 1, now}
	} else if rate > slowFactor/2*h.slow[id].rate {
		delete(h.slow, id)
	}
}

// Link is what a node knows of the way from one zone, which may be its own. Its capacity is not a link.Speed: that is
// the best that transfers have reached, and does not say whether more connections would reach more.
type Link struct {
	received atomic.Int64

	mu       sync.Mutex
	capacity float64 // bytes per second that a trial could not raise; 0 if the last trial did
	triedAt  time.Time
}

// Count records n bytes that any download has received over the link.
func (l *Link) Count(n int) { l.received.Add(int64(n)) }

func (l *Link) recordGain(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.capacity = 0
	l.triedAt = now
}

func (l *Link) recordCapacity(rate float64, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.capacity = max(rate, 1)
	l.triedAt = now
}

// needsSplit reports whether one connection has lately been too slow for the link.
func (l *Link) needsSplit(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.capacity == 0 && now.Sub(l.triedAt) < historyTTL
}

// isSaturatedAt reports whether a trial at about this rate has failed lately.
func (l *Link) isSaturatedAt(rate float64, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Sub(l.triedAt) < historyTTL && l.capacity < 2*rate && rate < 2*l.capacity
}
