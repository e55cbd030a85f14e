// Package loglimit keeps repeated messages from filling the log.
package loglimit

import (
	"sync"
	"time"
)

// Limit allows each distinct message at most once per interval. It is safe for concurrent use.
type Limit struct {
	interval time.Duration

	mu         sync.Mutex // guards lastLogged
	lastLogged map[string]time.Time
}

// New returns a Limit with the given interval.
func New(interval time.Duration) *Limit {
	return &Limit{interval: interval, lastLogged: map[string]time.Time{}}
}

// Allow reports whether message may be logged now, and if so records it as logged. Each message is
// remembered for one interval, so it must come from a small fixed set, without variable details.
func (l *Limit) Allow(message string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for m, at := range l.lastLogged {
		if now.Sub(at) >= l.interval {
			delete(l.lastLogged, m)
		}
	}
	if _, logged := l.lastLogged[message]; logged {
		return false
	}
	l.lastLogged[message] = now
	return true
}
