package reconcile

import (
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// maxRecentPushes limits each generation of recentPushes. When one is full, every blob counts as
// recently pushed.
const maxRecentPushes = 100_000

// recentPushes is the set of blobs that pushes have recently stored here, and may be about to
// reference. It protects them from eviction: a blob that only mirrored repositories reference is
// otherwise evicted however recently it was used.
//
// A blob is added before it is marked as used, and again after replication. It stays for at least
// pushLinkWindow. The zero value is ready to use.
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

// rotate starts a new generation, and drops the oldest, once per pushLinkWindow. The caller holds
// p.mu.
func (p *recentPushes) rotate() {
	age := time.Since(p.rotatedAt)
	if age < pushLinkWindow {
		return
	}
	p.previous = p.current
	if age >= 2*pushLinkWindow {
		p.previous = nil
	}
	p.current = map[digest.Digest]struct{}{}
	p.rotatedAt = time.Now()
}

// NotePush protects d from eviction while a push may be about to reference it.
func (rc *Reconciler) NotePush(d digest.Digest) {
	rc.recentPushes.add(d)
	if rc.bucket.Has(d) {
		rc.repeatedPushes.add(d)
	}
}

// HasRepeatedPushes reports whether NotePush still protects any saved blob.
func (rc *Reconciler) HasRepeatedPushes() bool {
	p := &rc.repeatedPushes
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rotate()
	return len(p.current)+len(p.previous) > 0
}
