package mesh

import (
	"sync"
	"time"
)

// A delta pays where the link is what a download waits for: making a layer again takes
// time too.
const (
	// fastLinkRate is how many bytes a second a link carries from which on layers cross it
	// as they are; and busyLink the same for a while after this node was too slow for
	// a delta over a quicker link.
	fastLinkRate         = 3 << 20
	fastLinkRateWhenBusy = 5 << 18
	// speedTTL is how long a node relies on what it measured.
	speedTTL = time.Hour
	// speedProbeInterval is how long a download watches a link of which nothing is known.
	speedProbeInterval = time.Second
	// slowdownSeconds is how many busy seconds in a row show that a link has become slower: a ship
	// has left the harbour, or a satellite stands in for a cable.
	slowdownSeconds = 10
	// resampleInterval is how long a link counts as thin until a sample shows that it still is: deltas
	// themselves do not show when it has become quick.
	resampleInterval = 5 * time.Minute
)

// linkSpeed is what a link was seen to carry. The zero value is ready.
type linkSpeed struct {
	mu          sync.Mutex
	secondStart time.Time // of the second that is counted now
	bytes       int64     // in it
	peak        int64     // the most in one second
	peakAt      time.Time // when that was
	saturatedAt time.Time // when a body last kept the link busy for a second
	isSaturated bool      // one does now
	slowSeconds int       // how many seconds in a row one did
	slowPeak    int64     // the most in one of them
	sampledAt   time.Time // when a sample last showed what the link carries
}

// recordBytes notes bytes of a body, and whether that has kept the link busy for a while.
func (p *linkSpeed) recordBytes(n int64, now time.Time, saturated bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.peakAt) >= speedTTL {
		p.peak, p.saturatedAt = 0, time.Time{}
	}
	if now.Sub(p.secondStart) >= time.Second {
		p.finishSecond(now, p.isSaturated)
		p.secondStart, p.bytes, p.isSaturated = now, 0, false
	}
	p.isSaturated = p.isSaturated || saturated
	if p.bytes += n; p.bytes >= p.peak {
		p.peak, p.peakAt = p.bytes, now
	}
	if saturated {
		p.saturatedAt = now
	}
}

// finishSecond notes the one that is over; p.mu is held.
func (p *linkSpeed) finishSecond(now time.Time, saturated bool) {
	if !saturated || p.bytes >= p.peak {
		p.slowSeconds, p.slowPeak = 0, 0
		return
	}
	p.slowSeconds, p.slowPeak = p.slowSeconds+1, max(p.slowPeak, p.bytes)
	if p.slowSeconds > slowdownSeconds { // the first one may have begun before
		p.peak, p.peakAt = p.slowPeak, now
		p.slowSeconds, p.slowPeak = 0, 0
	}
}

// peakRate returns the most bytes that came in a second, and whether the link carries no
// more as far as it is known.
func (p *linkSpeed) peakRate(now time.Time) (peak int64, isCapacity bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.peakAt) >= speedTTL {
		return 0, false
	}
	return p.peak, now.Sub(p.saturatedAt) < speedTTL
}

// needsResample reports whether it is long ago that a sample showed what the link carries.
func (p *linkSpeed) needsResample(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.saturatedAt.IsZero() && now.Sub(p.sampledAt) >= resampleInterval
}

// reset has the next bytes tell what the link carries.
func (p *linkSpeed) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peak, p.saturatedAt, p.sampledAt = 0, time.Time{}, time.Now()
}

// recordCapacity notes that the link carries so many bytes a second and no more.
func (p *linkSpeed) recordCapacity(rate int64, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if rate >= p.peak || now.Sub(p.peakAt) >= speedTTL {
		p.peak, p.peakAt = rate, now
	}
	p.saturatedAt, p.sampledAt = now, now
}

const (
	// speedSampleSize is how much of a layer shows whether the link is thin.
	speedSampleSize = 48 << 10
	// sampleBurstSize is what links let through at any speed, and what a sender that begins has on
	// a long link at once.
	sampleBurstSize = 16 << 10
	// sampleReadSize is how finely the flow is looked at.
	sampleReadSize = 4 << 10
)

// arrivalLog is how the bytes of a sample came. A thin link lets them through at an even pace. On
// a quick one that is long they come in bursts, with pauses in which the sender waits to hear
// of them: so the quickest piece counts, and not the time of all.
type arrivalLog struct {
	arrivals []arrival
	total    int64
}

type arrival struct {
	at    time.Time
	total int64 // then
}

func (f *arrivalLog) record(n int, now time.Time) {
	if f.total += int64(n); n > 0 && f.total >= sampleBurstSize {
		f.arrivals = append(f.arrivals, arrival{now, f.total})
	}
}

// peakRate returns how many bytes a second came in the quickest piece, if there was one.
func (f *arrivalLog) peakRate() (best int64, known bool) {
	from := 0
	for _, s := range f.arrivals {
		for s.total-f.arrivals[from].total >= sampleBurstSize {
			took := max(s.at.Sub(f.arrivals[from].at), time.Microsecond)
			best, known = max(best, int64(float64(s.total-f.arrivals[from].total)/took.Seconds())), true
			from++
		}
	}
	return best, known
}

// linkClass is what is known of a link.
type linkClass int

const (
	unknownLink linkClass = iota
	slowLink
	fastLink
)

// classifyLink says whether deltas pay on the link from a zone, and how many bytes a second
// it carries, as far as either is known.
func (b *Blobs) classifyLink(zone string) (linkClass, int64) {
	if b.alwaysDeltas {
		return slowLink, 0
	}
	q := b.linkLimits.forZone(zone)
	q.mu.Lock()
	limit := q.rate
	q.mu.Unlock()
	peak, isCapacity := q.speed.peakRate(time.Now())
	threshold := b.rebuilds.breakEvenLinkRate()
	switch {
	case limit > 0 && limit < threshold:
		return slowLink, limit // which it may not reach
	case peak >= threshold:
		return fastLink, peak
	case isCapacity:
		return slowLink, peak
	}
	return unknownLink, 0
}
