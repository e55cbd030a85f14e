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
	step := now.Round(0).Sub(w.comparedAt) - elapsed // Round drops the monotonic reading
	isDue := w.comparedAt.IsZero() || step.Abs() >= minClockStep || (isSkewed && elapsed >= skewRecheckInterval)
	if isDue {
		w.comparedAt = now
	}
	return isDue
}
