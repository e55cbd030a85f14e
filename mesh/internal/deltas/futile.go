package deltas

import (
	"sync"
	"time"
)

// An attempt at a delta costs a small layer a second request, a tenth of its bytes, and more CPU than storing it. In a
// repository that is new to a site, most attempts may be in vain, so they become samples once many in a row have been.
const (
	maxFutileAttempts = 16
	// futileSampleBytes is how much crosses without an attempt between two samples, and so about the most that is lost when
	// the layers begin to resemble each other.
	futileSampleBytes = 2 << 20
	// futilityTTL keeps one fill from deciding for the next.
	futilityTTL = time.Minute
)

// futileAttempts tracks the attempts at deltas for the small layers of new repositories. The zero value is ready to use.
type futileAttempts struct {
	mu      sync.Mutex
	count   int       // in a row
	skipped int64     // bytes since the last attempt
	lastUse time.Time // of allow
}

// allow reports whether a layer of size bytes gets an attempt.
func (f *futileAttempts) allow(size int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.lastUse) > futilityTTL {
		f.count = 0
	}
	f.lastUse = time.Now()

	if f.count >= maxFutileAttempts && f.skipped < futileSampleBytes {
		f.skipped += size
		return false
	}
	f.skipped = 0
	return true
}

// record notes the result of an attempt.
func (f *futileAttempts) record(result string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case result == ResultMade, result == ResultReused:
		f.count = 0
	case isPermanent(result):
		f.count++
	}
}

// AllowsGuess reports whether a small layer of a new repository should be offered bases.
func (rx *Receiver) AllowsGuess(size int64) bool { return rx.service.futileAttempts.allow(size) }

// NoteGuess says that such a layer is offered bases, so that its result counts for AllowsGuess.
func (rx *Receiver) NoteGuess() { rx.isGuess = true }
