package backoff

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// gracePeriod is how long a target is called without delay. It covers a restart.
	gracePeriod = time.Minute
	// After gracePeriod, the delay is the duration of the outage divided by outageDivisor.
	outageDivisor = 10
	// The delay is at most a minute for every callsPerMinute targets, so that many cost no more than
	// few, and never more than maxDelay.
	callsPerMinute = 4
	maxDelay       = 10 * time.Minute
)

// Schedule decides when targets that are down may be called. The zero value is ready, and it is safe
// for concurrent use.
type Schedule struct {
	mu      sync.Mutex
	outages map[string]outage
}

type outage struct{ firstCall, lastCall time.Time }

// Allow reports whether target may be called at now, and if so records the call.
func (s *Schedule) Allow(target string, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, isKnown := s.outages[target]
	if !isKnown {
		o.firstCall = now
	}
	length := now.Sub(o.firstCall)
	limit := min(time.Minute*time.Duration((len(s.outages)+callsPerMinute-1)/callsPerMinute), maxDelay)
	if length > gracePeriod && now.Sub(o.lastCall) < min(length/outageDivisor, limit) {
		return false
	}
	if s.outages == nil {
		s.outages = make(map[string]outage)
	}
	s.outages[target] = outage{o.firstCall, now}
	return true
}

// Forget ends the outage of target.
func (s *Schedule) Forget(target string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.outages, target)
}

// Retain ends the outages of all targets that are not in down.
func (s *Schedule) Retain(down []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.outages, func(target string, _ outage) bool { return !slices.Contains(down, target) })
}

// Due returns up to limit of the targets in down that may be called at now, in the given order, and
// records the calls. down must list all targets that are down; the outages of others end.
func (s *Schedule) Due(down []string, limit int, now time.Time) (due []string) {
	s.Retain(down)
	for _, target := range down {
		if len(due) < limit && s.Allow(target, now) {
			due = append(due, target)
		}
	}
	return due
}
