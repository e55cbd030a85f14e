package schedule

import (
	"math"
	"slices"
	"time"
)

const (
	// rateDecayTime is the age at which a measurement has lost about two thirds of its weight.
	rateDecayTime = time.Second
	// slowFactor is how many times slower than the fastest holder a slow one is.
	slowFactor = 8
)

// source is a node or an upstream that one download can ask for ranges.
type source struct {
	id         string
	hasFailed  bool
	isFallback bool  // see Route.Fallback
	fetches    int   // running
	lastPiece  int64 // length of the longest fetch that it has completed

	// The next three sums decay while the source is in use.
	bytes             float64
	seconds           float64
	connectionSeconds float64
	usedFor           time.Duration
}

// rate returns the bytes per second over all connections, or 0 if that is unknown.
func (src *source) rate() float64 { return src.bytes / max(src.seconds, 1e-6) }

// connectionRate returns the bytes per second of one connection, or 0 if that is unknown.
func (src *source) connectionRate() float64 { return src.bytes / max(src.connectionSeconds, 1e-6) }

// measure adds what has arrived since the last Step to the rates of the sources, and forgets ended fetches.
func (s *Scheduler) measure(now time.Time, state State) {
	elapsed := now.Sub(s.now)
	streamed := max(0, state.Offset-s.offset)
	s.now = now
	s.offset = state.Offset
	if streamed > 0 || state.Stream == NoStream {
		s.streamMovedAt = now
	}
	for i, src := range s.sources {
		connections := src.fetches
		if i == 0 && state.Stream == PlainStream {
			connections++
			src.bytes += float64(streamed)
		}
		if connections > 0 {
			decay := math.Exp(-elapsed.Seconds() / rateDecayTime.Seconds())
			src.bytes *= decay
			src.seconds = (src.seconds + elapsed.Seconds()) * decay
			src.connectionSeconds = (src.connectionSeconds + float64(connections)*elapsed.Seconds()) * decay
			src.usedFor += elapsed
		}
	}
	s.fetches = slices.DeleteFunc(s.fetches, func(f *Fetch) bool { return f.measure(state.Present) })
}

// isAvailable reports whether src may serve ranges now. The fallback does only in a trial that needs it, and after its success.
func (s *Scheduler) isAvailable(src *source) bool {
	isInUse := s.trial.usesFallback && s.trial.phase != measuring
	return !src.hasFailed && (!src.isFallback || isInUse)
}

// hasSource reports whether any source may still serve ranges.
func (s *Scheduler) hasSource() bool {
	return slices.ContainsFunc(s.sources, s.isAvailable)
}

// isSlow reports whether src has been in use for long enough to be judged, and another source is far faster.
func (s *Scheduler) isSlow(src *source) bool {
	return src.usedFor >= s.sampleTime() && slices.ContainsFunc(s.sources, func(other *source) bool {
		return s.isAvailable(other) && other.rate() > slowFactor*src.rate()
	})
}

// usableSources returns the sources for new fetches, without those that have failed or are slow. The other
// holders are used only where that may be faster, or the chosen source has failed.
func (s *Scheduler) usableSources() []*source {
	first := s.sources[0]
	if !first.hasFailed && s.trial.phase == measuring && !s.wasSourceSlow() {
		return s.sources[:1]
	}
	return slices.DeleteFunc(slices.Clone(s.sources), func(src *source) bool { return !s.isAvailable(src) || s.isSlow(src) })
}

// wasSourceSlow reports whether the chosen source was slow in recent downloads, and others may replace it.
func (s *Scheduler) wasSourceSlow() bool {
	return s.route.MaySplit && s.History.wasSlow(s.route.Source, s.now)
}

// chooseSource returns the usable source on which one more fetch should be fastest, or nil. One that has not
// been measured gets the first fetch, unless it was slow before.
func (s *Scheduler) chooseSource() (best *source) {
	bestRate := -1.0
	for _, src := range s.usableSources() {
		rate := (src.rate() + 1) / float64(src.fetches+1)
		if src.usedFor == 0 && src.fetches == 0 && !s.History.wasSlow(src.id, s.now) {
			rate = math.Inf(1)
		}
		if rate > bestRate {
			best, bestRate = src, rate
		}
	}
	return best
}

// Finish records in the History which holders were slow. Only holders that served side by side can be compared.
func (s *Scheduler) Finish() {
	// The last trial has ended with the download, but its fallback still counts for the comparison.
	s.trial.phase = split

	for _, src := range s.sources {
		if src.bytes > 0 && !src.hasFailed && !src.isFallback && !s.route.IsRemote {
			s.History.recordHolder(src.id, src.rate(), s.trial.hasRun && s.isSlow(src), s.now)
		}
	}
}
