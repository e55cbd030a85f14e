package link

import (
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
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
	// overruleDelay is how long a new transfer must be slower than an earlier one to show that the link has changed between them.
	overruleDelay = 2 * time.Second
	// minFullWindow is somewhat less than the bytes that Linux's default buffers allow in flight.
	minFullWindow = 3 << 19
	// ResampleInterval is how long a link counts as slow before a new sample must confirm it. Deltas
	// are too small to show that a link has become fast.
	ResampleInterval = 5 * time.Minute
)

// Speed is what transfers and probes have shown of a link's speed. The zero value is ready to use.
type Speed struct {
	probing          lock.Mutex // held by ProbeForBackground, because concurrent probes would share the link; guards the next two fields
	probedAt         time.Time
	wasProbeThorough bool // the last probe was for a large blob

	onEstimate func() // called after remembered has changed; may be nil

	mu           sync.Mutex
	remembered   estimate
	total        int64         // bytes received so far
	secondStart  time.Time     // start of the second being counted
	bytes        int64         // bytes received in that second
	peak         int64         // most bytes received in one second
	peakAt       time.Time     // when peak was measured
	saturatedAt  time.Time     // when a transfer last saturated the link
	isSaturated  bool          // a transfer saturates the link in the current second
	slowSeconds  int           // consecutive saturated seconds below peak
	slowPeak     int64         // most bytes received in one of those seconds
	sampledAt    time.Time     // when a sample last measured the link
	seemedFastAt time.Time     // when a probe last reached its target
	floor        int64         // bytes per second that a probe reached without meeting the capacity
	floorAt      time.Time     // when floor was measured
	followsPause bool          // the link was idle before the current second, so a shaper may have allowed a burst
	roundTrip    time.Duration // the shortest within ResampleInterval
	roundTripAt  time.Time
	lateAnswer   time.Duration
	lateAnswerAt time.Time
}

// recordBytes counts n received bytes. saturated means that the transfer has run long enough to fill
// the link. It returns the bytes that all bodies have received so far.
func (s *Speed) recordBytes(n int64, now time.Time, saturated bool) (total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.peakAt) >= SpeedTTL {
		s.peak = 0
		s.saturatedAt = time.Time{}
	}
	if now.Sub(s.secondStart) >= time.Second {
		s.finishSecond(now, s.isSaturated)
		s.followsPause = now.Sub(s.secondStart) >= 2*time.Second || s.bytes < maxShaperBurst
		s.secondStart = now
		s.bytes = 0
		s.isSaturated = false
	}
	s.isSaturated = s.isSaturated || saturated
	s.bytes += n
	rate := s.bytes
	if s.followsPause && rate >= FastRate { // a burst alone must not make the link fast
		rate = max(FastRate-1, rate-maxShaperBurst)
	}
	if rate >= s.peak {
		s.peak = rate
		s.peakAt = now
	}
	if saturated {
		s.saturatedAt = now
	}
	s.total += n
	return s.total
}

// overrule lowers what samples and earlier transfers have shown to rate, which the link has kept up while a body waited for
// it. The body began at the given time.
func (s *Speed) overrule(rate int64, began, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isWindowFullAt(rate) {
		return
	}
	s.floor = min(s.floor, rate)

	isPeakOutdated := s.peakAt.Before(began) && now.Sub(began) >= overruleDelay
	if isPeakOutdated && rate < s.peak {
		s.peak = rate
		s.peakAt = now
	}
}

// isWindowFullAt reports whether the window of one connection, and not the link, may hold a transfer to rate. The caller holds s.mu.
func (s *Speed) isWindowFullAt(rate int64) bool {
	return float64(rate)*s.roundTrip.Seconds() >= minFullWindow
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
		s.floor = min(s.floor, s.peak)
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

// NeedsResample reports whether the link's capacity is known, but was last measured more than
// ResampleInterval ago, and a sample could show a change.
func (s *Speed) NeedsResample(now time.Time) bool {
	known := s.loadEstimate()
	isRecent := known.IsCapacity && now.Sub(known.MeasuredAt).Abs() < ResampleInterval
	if isRecent || known.HasBurst {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	hasCapacity := known.IsCapacity || !s.saturatedAt.IsZero()
	return hasCapacity && now.Sub(s.sampledAt) >= ResampleInterval
}

// postponeResample notes that a sample has not contradicted the known capacity.
func (s *Speed) postponeResample() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sampledAt = time.Now()
}

// forgetCapacity discards the measurement after a sample has reached rate, so that the next transfer measures the link again.
func (s *Speed) forgetCapacity(rate int64) {
	if s.loadEstimate().isSlowerThan(rate) {
		s.storeEstimate(estimate{})
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.peak = 0
	s.saturatedAt = time.Time{}
	s.sampledAt = time.Now()
	s.seemedFastAt = s.sampledAt
}

// ExcuseSample notes that the sender may be slower than the link. A slow transfer then does not prove that the last sample has
// seen only a shaper's burst, which would end all further samples.
func (s *Speed) ExcuseSample() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seemedFastAt = time.Time{}
}

// RecordCapacity records the link's capacity in bytes per second, as a sample measured it.
func (s *Speed) RecordCapacity(rate int64, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rate >= s.peak || now.Sub(s.peakAt) >= SpeedTTL {
		s.peak = rate
		s.peakAt = now
	}
	s.floor = min(s.floor, rate)
	s.saturatedAt = now
	s.sampledAt = now
}

// RecordRoundTrip notes how long an answer over the link has taken.
func (s *Speed) RecordRoundTrip(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if took <= s.roundTrip || time.Since(s.roundTripAt) >= ResampleInterval {
		s.roundTrip = took
		s.roundTripAt = time.Now()
	}
	if took >= minLateAnswer {
		s.lateAnswer = took
		s.lateAnswerAt = time.Now()
	}
}

// recentLateAnswer returns the time of the last answer that took minLateAnswer, or 0 after lateAnswerTTL.
func (s *Speed) recentLateAnswer() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.lateAnswerAt) >= lateAnswerTTL {
		return 0
	}
	return s.lateAnswer
}

func (s *Speed) shortestRoundTrip() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.roundTrip
}

func (s *Speed) recordFloor(rate int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.floor = rate
	s.floorAt = time.Now()
}

// Floor returns the bytes per second that a probe has reached within maxAge, without meeting the link's capacity.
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
	floor, _ := link.speed.Floor(ResampleInterval)
	remembered := link.speed.loadEstimate()
	switch {
	case limit > 0 && limit < threshold:
		return Slow, limit // the link itself may be slower than its limit
	case max(peak, floor) >= threshold:
		return Fast, max(peak, floor)
	case isCapacity:
		return Slow, peak
	case remembered.isSlowerThan(threshold):
		return Slow, remembered.Rate
	}
	return Unknown, 0
}
