package health

import (
	"sync"
	"time"
)

// lateReportTTL is how long a late report stands in for a missing one.
const lateReportTTL = time.Minute

// Silences tracks the members that have not reported in time for a status. The zero value is ready, and safe for
// concurrent use.
type Silences struct {
	mu      sync.Mutex
	members map[string]silence
}

type silence struct {
	since  time.Time // of the first miss after the last answer; zero if there was none
	late   Report
	lateAt time.Time // when late arrived
}

// RecordMiss notes that the member has not reported in time.
func (s *Silences) RecordMiss(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.members == nil {
		s.members = map[string]silence{}
	}
	if m := s.members[id]; m.since.IsZero() {
		m.since = time.Now()
		s.members[id] = m
	}
}

// RecordLateReport ends the member's silence, and keeps its report for a status that misses it again.
func (s *Silences) RecordLateReport(id string, r Report) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, isTracked := s.members[id]; isTracked {
		s.members[id] = silence{late: r, lateAt: time.Now()}
	}
}

// Forget drops what is known of a member that has answered in time, or from which no answer is expected.
func (s *Silences) Forget(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.members, id)
}

// ListSilent returns for how long each member that has missed a report has not answered, by ID.
func (s *Silences) ListSilent() map[string]time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	silent := map[string]time.Duration{}
	for id, m := range s.members {
		if !m.since.IsZero() {
			silent[id] = time.Since(m.since)
		} else if time.Since(m.lateAt) > lateReportTTL {
			delete(s.members, id)
		}
	}
	return silent
}

// FindLateReport returns the member's recent late report, or an empty one.
func (s *Silences) FindLateReport(id string) Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.members[id]; time.Since(m.lateAt) <= lateReportTTL {
		return m.late
	}
	return Report{}
}
