package mesh

import (
	"sync"
	"time"
)

// A delta is faster only if the link is the bottleneck, because rebuilding the layer also takes
// time. These constants control how a link's speed is measured and judged.
const (
	// fastLinkRate is the link speed, in bytes per second, from which layers are sent whole.
	// fastLinkRateWhenBusy replaces it for a while after this node was too slow for a delta on a
	// faster link.
	fastLinkRate         = 3 << 20
	fastLinkRateWhenBusy = 5 << 18
	// speedTTL is how long a speed measurement stays valid.
	speedTTL = time.Hour
	// speedProbeInterval is how long a download observes a link before it judges the speed.
	speedProbeInterval = time.Second
	// slowdownSeconds is how many consecutive saturated seconds below the peak show that a link has
	// become slower, as when a satellite replaces a cable.
	slowdownSeconds = 10
	// resampleInterval is how long a link counts as slow before a new sample must confirm it. Deltas
	// are too small to show that a link has become fast.
	resampleInterval = 5 * time.Minute
)

// linkSpeed estimates a link's capacity from the transfers on it. The zero value is ready to use.
type linkSpeed struct {
	mu          sync.Mutex
	secondStart time.Time // start of the second being counted
	bytes       int64     // bytes received in that second
	peak        int64     // most bytes received in one second
	peakAt      time.Time // when peak was measured
	saturatedAt time.Time // when a transfer last saturated the link
	isSaturated bool      // a transfer saturates the link in the current second
	slowSeconds int       // consecutive saturated seconds below peak
	slowPeak    int64     // most bytes received in one of those seconds
	sampledAt   time.Time // when a sample last measured the link
}

// recordBytes counts n received bytes. saturated means that the transfer has run long enough to fill
// the link.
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

// finishSecond evaluates the second that has ended, and lowers the peak if the link has stayed below
// it for slowdownSeconds. The caller holds p.mu.
func (p *linkSpeed) finishSecond(now time.Time, saturated bool) {
	if !saturated || p.bytes >= p.peak {
		p.slowSeconds, p.slowPeak = 0, 0
		return
	}
	p.slowSeconds, p.slowPeak = p.slowSeconds+1, max(p.slowPeak, p.bytes)
	if p.slowSeconds > slowdownSeconds { // the first second may have begun before the link was saturated
		p.peak, p.peakAt = p.slowPeak, now
		p.slowSeconds, p.slowPeak = 0, 0
	}
}

// peakRate returns the most bytes received in one second, and whether the link was saturated, which
// makes the peak its capacity.
func (p *linkSpeed) peakRate(now time.Time) (peak int64, isCapacity bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.peakAt) >= speedTTL {
		return 0, false
	}
	return p.peak, now.Sub(p.saturatedAt) < speedTTL
}

// needsResample reports whether the link's capacity is known, but was last sampled more than
// resampleInterval ago.
func (p *linkSpeed) needsResample(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.saturatedAt.IsZero() && now.Sub(p.sampledAt) >= resampleInterval
}

// reset discards the measurement, so that the next transfer measures the link again.
func (p *linkSpeed) reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peak, p.saturatedAt, p.sampledAt = 0, time.Time{}, time.Now()
}

// recordCapacity records the link's capacity in bytes per second, as a sample measured it.
func (p *linkSpeed) recordCapacity(rate int64, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if rate >= p.peak || now.Sub(p.peakAt) >= speedTTL {
		p.peak, p.peakAt = rate, now
	}
	p.saturatedAt, p.sampledAt = now, now
}

const (
	// speedSampleSize is how many bytes of a layer are fetched to find out whether the link is slow.
	speedSampleSize = 48 << 10
	// sampleBurstSize is the burst that even a slow link lets through at once, and about what a new
	// sender has in flight on a long link.
	sampleBurstSize = 16 << 10
	// sampleReadSize is the read size for a sample, and so the resolution of its timing.
	sampleReadSize = 4 << 10
)

// arrivalLog records when the bytes of a sample arrived. A slow link delivers them evenly. A fast
// link with high latency delivers bursts, between which the sender waits for acknowledgements. So
// the fastest burst shows the capacity, and the total time does not.
type arrivalLog struct {
	arrivals []arrival
	total    int64
}

type arrival struct {
	at    time.Time
	total int64 // bytes received up to that time
}

func (f *arrivalLog) record(n int, now time.Time) {
	if f.total += int64(n); n > 0 && f.total >= sampleBurstSize {
		f.arrivals = append(f.arrivals, arrival{now, f.total})
	}
}

// peakRate returns the bytes per second of the fastest stretch of sampleBurstSize bytes. known is
// false if the sample was too short.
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

// linkClass says whether a link is slow enough for deltas to save time.
type linkClass int

const (
	unknownLink linkClass = iota
	slowLink
	fastLink
)

// classifyLink returns the class of the link from a zone, and its speed in bytes per second, or 0 if
// that is unknown.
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
		return slowLink, limit // the link itself may be slower than its limit
	case peak >= threshold:
		return fastLink, peak
	case isCapacity:
		return slowLink, peak
	}
	return unknownLink, 0
}
