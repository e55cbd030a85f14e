package link

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// No short probe tells a thin link behind a generous shaper from a fast one. But the base of a delta has usually crossed the
// link in full, so a node remembers what that showed, also across restarts. The two results are not trusted alike: a link
// that was thin gets deltas at once, while one that was fast is checked, because a mistake there costs bytes.

const (
	// MaxUncheckedSize limits the blobs that a waiting client or push takes whole because the link was fast. Samples would
	// take longer than such a blob.
	MaxUncheckedSize = 4 << 20
	// estimateTTL is how long a link is remembered without a new measurement.
	estimateTTL = 30 * 24 * time.Hour
	// estimateSaveInterval is how often an estimate that hardly changes is saved, which spares flash cards.
	estimateSaveInterval = 24 * time.Hour
	// doubtfulRate is the speed from which a transfer does not prove the link's capacity, because a busy node or the window
	// of one connection can hold it back too.
	doubtfulRate = LANRate / 4
)

// estimate holds a link's last speed after its measurements have expired. The zero value means that it is unknown.
type estimate struct {
	Rate       int64     `json:"bytesPerSecond"`
	IsCapacity bool      `json:"capacity"` // the link is no faster than Rate; otherwise it is no slower
	MeasuredAt time.Time `json:"measuredAt"`

	// WasFull marks a Rate from doubtfulRate on at which a transfer has waited for the link. A busy sender looks the same, so
	// this is no capacity, but only a thorough probe can refute it.
	WasFull bool `json:"full,omitempty"`

	// HasBurst marks a thin link on which samples have seemed fast, so that further ones would only mislead.
	HasBurst bool `json:"burst,omitempty"`

	// IsTentative marks a capacity that only one probe has shown, which a busy machine may have delayed. It holds for
	// SpeedTTL, and is then kept only for the next probe to confirm.
	IsTentative bool `json:"tentative,omitempty"`
}

// hasExpired also holds for a time far ahead, which a wrong clock has written.
func (e estimate) hasExpired() bool { return time.Since(e.MeasuredAt).Abs() >= estimateTTL }

func (e estimate) isSlowerThan(rate int64) bool { return e.IsCapacity && e.Rate < rate }

// hasMetLimit reports whether the link has kept a transfer or a probe at Rate.
func (e estimate) hasMetLimit() bool { return e.IsCapacity || e.WasFull }

// mayReach reports whether the link has reached rate, or has come near it without meeting a limit.
func (e estimate) mayReach(rate int64) bool {
	if e.hasMetLimit() {
		return e.Rate >= rate
	}
	return e.Rate >= rate*3/4
}

func (e estimate) resembles(other estimate) bool {
	isNear := e.Rate*3/4 <= other.Rate && other.Rate*3/4 <= e.Rate
	other.Rate = e.Rate
	other.MeasuredAt = e.MeasuredAt
	return isNear && e == other
}

// loadEstimate returns the remembered estimate, unless that has expired or awaits confirmation.
func (s *Speed) loadEstimate() estimate {
	e := s.lastEstimate()
	if e.IsTentative && time.Since(e.MeasuredAt).Abs() >= SpeedTTL {
		return estimate{}
	}
	return e
}

// lastEstimate returns the remembered estimate, unless that has expired.
func (s *Speed) lastEstimate() estimate {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.remembered.hasExpired() {
		return estimate{}
	}
	return s.remembered
}

// storeEstimate replaces the remembered estimate, unless it says the same and is recent.
func (s *Speed) storeEstimate(e estimate) {
	e.MeasuredAt = time.Now()

	s.mu.Lock()
	isRecent := e.MeasuredAt.Sub(s.remembered.MeasuredAt).Abs() < estimateSaveInterval
	isUnchanged := (isRecent || e.Rate == 0) && e.resembles(s.remembered)
	if !isUnchanged {
		s.remembered = e
	}
	s.mu.Unlock()

	if !isUnchanged && s.onEstimate != nil {
		s.onEstimate()
	}
}

// IsPresumedFast reports whether the link from a zone has no current measurement, but last reached about threshold.
func (l *Links) IsPresumedFast(zone string, threshold int64) bool {
	class, _ := l.Classify(zone, threshold)
	return class == Unknown && l.Speed(zone).wasFast(threshold)
}

// PredictForBackground returns the class that the link from a zone will probably have for background work. It returns Unknown
// if a probe will decide, and nothing speaks against LANRate.
func (l *Links) PredictForBackground(zone string) Class {
	class, _ := l.Classify(zone, LANRate)
	last := l.Speed(zone).lastEstimate()
	if class == Unknown && last.hasMetLimit() && last.Rate < LANRate {
		return Slow
	}
	return class
}

func (s *Speed) wasFast(rate int64) bool { return s.loadEstimate().mayReach(rate) }

// raiseEstimate remembers that the link has reached rate, unless it is known to be about as fast.
func (s *Speed) raiseEstimate(rate int64) {
	known := s.loadEstimate()
	if rate > known.Rate*5/4 || (rate >= known.Rate && !known.hasMetLimit()) {
		s.storeEstimate(estimate{Rate: rate})
	}
}

// rememberPeak updates the estimate from the recent transfers. isSaturated says that one is filling the link.
func (s *Speed) rememberPeak(isSaturated bool) {
	peak, _ := s.peakRate(time.Now())
	switch {
	case isSaturated && peak < doubtfulRate:
		s.rememberCapacity(peak)
	case isSaturated && !s.loadEstimate().IsCapacity:
		s.mu.Lock()
		wasFull := !s.isWindowFullAt(peak)
		s.mu.Unlock()
		s.storeEstimate(estimate{Rate: peak, WasFull: wasFull})
	case peak >= FastRate:
		s.raiseEstimate(peak)
	}
}

// rememberCapacity prefers the later seconds of a transfer to its peak, which may include a shaper's burst.
func (s *Speed) rememberCapacity(peak int64) {
	s.mu.Lock()
	sustained := s.slowPeak
	hasSeemedFast := time.Since(s.seemedFastAt) < probeTimeout
	s.mu.Unlock()

	known := s.loadEstimate()
	if sustained == 0 && known.IsCapacity && !known.IsTentative {
		return
	}
	rate := cmp.Or(sustained, peak)
	hasMisled := hasSeemedFast || known.HasBurst
	s.storeEstimate(estimate{Rate: rate, IsCapacity: true, HasBurst: hasMisled && rate < FastRate})
}

// rememberBody notes the result of transferTimer.classify, which is too rough to overrule a known capacity.
func (s *Speed) rememberBody(class Class) {
	if s.loadEstimate().IsCapacity {
		return
	}
	switch class {
	case Fast:
		s.raiseEstimate(FastRate)
	case Slow:
		s.storeEstimate(estimate{})
	}
}

// readEstimates loads Config.StatePath. The file is only a hint, so a missing or damaged one is ignored.
func (l *Links) readEstimates() {
	if l.statePath == "" {
		return
	}
	text, err := durable.ReadFile(l.statePath)
	if err != nil {
		return
	}
	var byZone map[string]estimate
	if err := json.Unmarshal(text, &byZone); err != nil {
		return
	}

	for zone, e := range byZone {
		if e.Rate > 0 {
			l.Speed(zone).remembered = e
		}
	}
}

// saveEstimates writes Config.StatePath in the background, so that a stalled disk delays no transfer.
func (l *Links) saveEstimates() {
	if l.statePath == "" || l.isSavePending.Swap(true) {
		return
	}
	l.self.Tasks.Go(func(context.Context) {
		l.saving.Lock()
		defer l.saving.Unlock()
		l.isSavePending.Store(false)

		if err := l.writeEstimates(); err != nil {
			l.self.Log.Debug("the speeds of the links could not be saved", "error", err)
		}
	})
}

func (l *Links) writeEstimates() error {
	byZone := map[string]estimate{}
	l.mu.Lock()
	for zone, link := range l.byZone {
		if e := link.speed.lastEstimate(); e.Rate > 0 {
			byZone[zone] = e
		}
	}
	l.mu.Unlock()

	text, err := json.Marshal(byZone)
	if err != nil {
		return err
	}
	return durable.WriteFile(l.statePath, text)
}
