package reconcile

import (
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
)

// maxMissingPins limits the missing pinned blobs that each call of Health checks again.
const maxMissingPins = 256

// missingPins is the set of pinned blobs that this node must keep for its zone but was found to
// lack. It lets Health reflect a push, a pull or a removed pin at once, although passes are minutes
// apart. The zero value is ready to use.
type missingPins struct {
	mu               sync.Mutex
	blobs            map[digest.Digest]bool
	incomplete       bool // the set has overflowed, and no pass has refilled it completely since
	overflowedInPass bool // the set has overflowed since the last pass began
}

// add adds d to the set or, if that is full, marks the set as incomplete.
func (m *missingPins) add(d digest.Digest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.blobs == nil {
		m.blobs = map[digest.Digest]bool{}
	}
	if len(m.blobs) < maxMissingPins {
		m.blobs[d] = true
	}
	if !m.blobs[d] {
		m.incomplete = true
		m.overflowedInPass = true
	}
}

// beginPass records that a pass is about to add all missing blobs.
func (m *missingPins) beginPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.overflowedInPass = false
}

// finishPass records that the pass has added all missing blobs. The set is now complete unless it
// overflowed during the pass.
func (m *missingPins) finishPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.incomplete = m.overflowedInPass
}

// recountMissingPins drops the blobs that have arrived or that this node no longer has to keep. It
// returns how many remain, and whether that count is complete.
func (rc *Reconciler) recountMissingPins() (n int64, complete bool) {
	u := &rc.missingPins
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.blobs, func(d digest.Digest, _ bool) bool { return rc.local.Has(d) })
	if len(u.blobs) == 0 {
		return 0, !u.incomplete
	}
	if kept, err := rc.keptOnlyForPins(rc.self.Members.Ring(), slices.Collect(maps.Keys(u.blobs))); err == nil {
		u.blobs = kept
	}
	return int64(len(u.blobs)), !u.incomplete
}
