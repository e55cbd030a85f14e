package mesh

import (
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// maxRecentPushes bounds the blobs that pushes tells apart. Where more were pushed, all
// count as such.
const maxRecentPushes = 100_000

// recentPushes is which blobs were placed here of late by pushes, which may be about to name
// them. What only mirrored repositories name goes to make room however lately it was
// used, but not while a push relies on it. A blob is noted before its bytes are marked
// used, and again when they are placed; it is remembered for unlinked at least. The zero
// value is ready.
type recentPushes struct {
	mu                sync.Mutex
	rotatedAt         time.Time
	current, previous map[digest.Digest]struct{}
}

func (p *recentPushes) add(d digest.Digest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rotate()
	if len(p.current) < maxRecentPushes {
		p.current[d] = struct{}{}
	}
}

func (p *recentPushes) has(d digest.Digest) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rotate()
	_, now := p.current[d]
	_, before := p.previous[d]
	return now || before || max(len(p.current), len(p.previous)) == maxRecentPushes
}

// rotate forgets what is old enough; the lock is held.
func (p *recentPushes) rotate() {
	age := time.Since(p.rotatedAt)
	if age < pushLinkWindow {
		return
	}
	p.previous = p.current
	if age >= 2*pushLinkWindow {
		p.previous = nil
	}
	p.current, p.rotatedAt = map[digest.Digest]struct{}{}, time.Now()
}
