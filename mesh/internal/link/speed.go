package link

import (
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/node/lock"
)

// A delta is faster only if the link is the bottleneck, because rebuilding the layer also takes
// time. These constants control how a link's speed is measured and judged.
const (
	// FastRate is the link speed, in bytes per second, from which a waiting client gets compressed layers whole.
	// FastRateWhenBusy replaces it for a while after this node was too slow for a delta on a
	// faster link.
	FastRate         = 3 << 20
	FastRateWhenBusy = 5 << 18
	// FastRateForRaw is FastRate for blobs that need no compression when they are rebuilt.
	FastRateForRaw = 10 << 20
	// LANRate is the link speed from which bytes are so cheap that background copies are sent whole too.
	LANRate = 24 << 20
	// SpeedTTL is how long a speed measurement stays valid.
	SpeedTTL = time.Hour
	// SpeedProbeInterval is how long a download observes a link before it judges the speed.
	SpeedProbeInterval = time.Second
	// slowdownSeconds is how many consecutive saturated seconds below the peak show that a link has
	// become slower, as when a satellite replaces a cable.
	slowdownSeconds = 10
	// ResampleInterval is how long a link counts as slow before a new sample must confirm it. Deltas
	// are too small to show that a link has become fast.
	ResampleInterval = 5 * time.Minute
)

// Speed is what transfers and probes have shown of a link's speed. The zero value is ready to use.
type Speed struct {
	measuring lock.Mutex // held by RefreshFloor, because concurrent measurements would share the link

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
	floor       int64     // bytes per second that doubling ranges reached; too rough to count as peak
	floorAt     time.Time // when floor was measured
}

// recordBytes counts n received bytes. saturated means that the transfer has run long enough to fill
// the link.
func (s *Speed) recordBytes(n int64, now time.Time, saturated bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.peakAt) >= SpeedTTL {
		s.peak = 0
		s.saturatedAt = time.Time{}
	}
	if now.Sub(s.secondStart) >= time.Second {
		s.finishSecond(now, s.isSaturated)
		s.secondStart = now
		s.bytes = 0
		s.isSaturated = false
	}
	s.isSaturated = s.isSaturated || saturated
	s.bytes += n
	if s.bytes >= s.peak {
		s.peak = s.bytes
		s.peakAt = now
	}
	if saturated {
		s.saturatedAt = now
	}
}

// finishSecond evaluates the second that has ended, and lowers the peak if the link has stayed below
// it for slowdownSeconds. The caller holds s.mu.
func (s *Speed) finishSecond(now time.Time, saturated bool) {
	if !saturated || s.bytes >= s.peak {
		s.slowSeconds = 0
		s.slowPeak = 0
		return
	}
	s.slowSeconds, s.slowPeak = s.slowSeconds+1, max(s.slowPeak, s.bytes)
	if s.slowSeconds > slowdownSeconds { // the first second may have begun before the link was saturated
		s.peak = s.slowPeak
		s.peakAt = now
		s.slowSeconds = 0
		s.slowPeak = 0
	}
}

// peakRate returns the most bytes received in one second. isCapacity is true if the link was recently
// saturated, so that the peak is the link's capacity.
func (s *Speed) peakRate(now time.Time) (peak int64, isCapacity bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.peakAt) >= SpeedTTL {
		return 0, false
	}
	return s.peak, now.Sub(s.saturatedAt) < SpeedTTL
}

// NeedsResample reports whether the link's capacity is known, but was last sampled more than
// ResampleInterval ago.
func (s *Speed) NeedsResample(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.saturatedAt.IsZero() && now.Sub(s.sampledAt) >= ResampleInterval
}

// Reset discards the measurement, so that the next transfer measures the link again.
func (s *Speed) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peak = 0
	s.saturatedAt = time.Time{}
	s.sampledAt = time.Now()
}

// RecordCapacity records the link's capacity in bytes per second, as a sample measured it.
func (s *Speed) RecordCapacity(rate int64, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rate >= s.peak || now.Sub(s.peakAt) >= SpeedTTL {
		s.peak = rate
		s.peakAt = now
	}
	s.saturatedAt = now
	s.sampledAt = now
}

// Floor returns the bytes per second that RefreshFloor has found within maxAge.
func (s *Speed) Floor(maxAge time.Duration) (rate int64, isKnown bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.floorAt) >= maxAge {
		return 0, false
	}
	return s.floor, true
}

// Class says whether a link is slow enough for deltas.
type Class int

const (
	Unknown Class = iota
	Slow
	Fast
)

// Classify returns the class of the link from a zone, and its speed in bytes per second, or 0 if
// that is unknown. threshold is the speed from which the link counts as fast.
func (l *Links) Classify(zone string, threshold int64) (Class, int64) {
	if l.isMetered {
		return Slow, 0
	}
	link := l.forZone(zone)
	link.mu.Lock()
	limit := link.rate
	link.mu.Unlock()
	peak, isCapacity := link.speed.peakRate(time.Now())
	switch {
	case limit > 0 && limit < threshold:
		return Slow, limit // the link itself may be slower than its limit
	case peak >= threshold:
		return Fast, peak
	case isCapacity:
		return Slow, peak
	}
	return Unknown, 0
}
