package fitness

import "time"

const (
	// minClockStep is the smallest change of the system's clock that counts as a step.
	minClockStep = 10 * time.Second
	// skewRecheckInterval is how often a clock that differs is compared again. The other clocks may be stepped too.
	skewRecheckInterval = 15 * time.Second
)

// ClockWatch says when to compare this node's clock with the others', which costs traffic between zones. The zero
// value is ready for use by one goroutine.
type ClockWatch struct{ comparedAt time.Time }

// ClaimComparison reports whether the caller should compare the clocks now: the first time, after a step of the
// system's clock, and at intervals while isSkewed.
func (w *ClockWatch) ClaimComparison(isSkewed bool) bool {
	now := time.Now()
	elapsed := now.Sub(w.comparedAt)
	wallElapsed := now.Round(0).Sub(w.comparedAt) // Round drops the monotonic reading
	isDue := w.comparedAt.IsZero() || isComparisonDue(elapsed, wallElapsed, isSkewed)
	if isDue {
		w.comparedAt = now
	}
	return isDue
}

// isComparisonDue decides by the time since the last comparison, as the monotonic clock and the wall clock measure it.
func isComparisonDue(elapsed, wallElapsed time.Duration, isSkewed bool) bool {
	step := wallElapsed - elapsed
	return step.Abs() >= minClockStep || (isSkewed && elapsed >= skewRecheckInterval)
}
