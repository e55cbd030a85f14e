package link

import (
	"math"
	"time"
)

const (
	// initialWindow is the initial congestion window of TCP, in bytes (RFC 6928).
	initialWindow = 14600
	// minJudgedSize is the size of the smallest body that says something about its link.
	minJudgedSize = maxShaperBurst * 5 / 4
)

// transferTimer compares the progress of one body with TCP's slow start. The zero value is ready to use.
type transferTimer struct {
	firstRead time.Time     // when the first Read returned
	blocked   time.Duration // spent in the later Reads
	received  int64

	warmAt    time.Time // when half of minJudgedSize had arrived
	warmBytes int64     // received since then

	settledAt    time.Time // when slow start and a shaper's burst were over
	settledTotal int64     // what all bodies had received over the link by then
}

// measureLink returns the bytes per second of all bodies on the link since this one has settled. total is their sum so far.
func (t *transferTimer) measureLink(total int64, roundTrip time.Duration, now time.Time) int64 {
	if now.Sub(t.firstRead) < max(SpeedProbeInterval/2, t.estimateSlowStart(roundTrip)) {
		t.settledAt = now
		t.settledTotal = total
	}
	return divideByTime(total-t.settledTotal, now.Sub(t.settledAt))
}

// recordRead notes a Read of n bytes that lasted from began to now.
func (t *transferTimer) recordRead(n int, began, now time.Time) {
	if t.firstRead.IsZero() {
		t.firstRead = now
	} else {
		t.blocked += now.Sub(began)
	}

	if t.received < minJudgedSize/2 {
		t.warmAt = now
	} else {
		t.warmBytes += int64(n)
	}
	t.received += int64(n)
}

// estimateSlowStart returns how long a new connection needs for the bytes so far, on a link without a limit.
func (t *transferTimer) estimateSlowStart(roundTrip time.Duration) time.Duration {
	if roundTrip >= minSatelliteRoundTrip {
		return 0
	}
	rounds := math.Log2(1 + float64(t.received)/initialWindow)
	return time.Duration(rounds * float64(roundTrip))
}

// isPastSlowStart reports whether the body has run for long enough to fill its link.
func (t *transferTimer) isPastSlowStart(roundTrip time.Duration, now time.Time) bool {
	return now.Sub(t.firstRead) >= max(SpeedProbeInterval, 2*t.estimateSlowStart(roundTrip))
}

// isWaitingForLink reports whether the reader's own limits and work have taken little of the time.
func (t *transferTimer) isWaitingForLink(now time.Time) bool {
	return t.blocked >= now.Sub(t.firstRead)*9/10
}

// classify tells from a body that has ended whether its link seems to reach FastRate. A quick end alone does not show that,
// because the bytes behind a lost packet become readable all at once.
func (t *transferTimer) classify(roundTrip time.Duration, now time.Time) Class {
	if t.received < minJudgedSize {
		return Unknown
	}
	hasKeptUp := now.Sub(t.firstRead) <= t.estimateSlowStart(roundTrip)+timeAtRate(t.received, FastRateForRaw)
	hasEndedFast := divideByTime(t.warmBytes, now.Sub(t.warmAt)) >= FastRate
	switch {
	case hasKeptUp && hasEndedFast:
		return Fast
	case !hasKeptUp && !hasEndedFast:
		return Slow
	}
	return Unknown
}

// divideByTime returns bytes per second.
func divideByTime(bytes int64, took time.Duration) int64 {
	return int64(float64(bytes) / max(took, time.Microsecond).Seconds())
}

func timeAtRate(bytes, perSecond int64) time.Duration {
	return time.Duration(float64(bytes) / float64(max(perSecond, 1)) * float64(time.Second))
}
