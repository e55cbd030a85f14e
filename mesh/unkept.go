package mesh

import (
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
)

// maxMissingPins bounds the missing pinned blobs that are checked again for each Health.
const maxMissingPins = 256

// missingPins is pinned blobs that this node keeps for its zone and was found to lack. Passes are
// minutes apart, and Health is to follow a push, a pull and the removal of a pin at once. The
// zero value is ready.
type missingPins struct {
	mu               sync.Mutex
	blobs            map[digest.Digest]bool
	incomplete       bool // some were left out, and no pass has added all since
	overflowedInPass bool // some were left out since the last pass began
}

// add notes d, unless there are too many.
func (u *missingPins) add(d digest.Digest) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.blobs == nil {
		u.blobs = map[digest.Digest]bool{}
	}
	if len(u.blobs) < maxMissingPins {
		u.blobs[d] = true
	}
	if !u.blobs[d] {
		u.incomplete, u.overflowedInPass = true, true
	}
}

// beginPass notes that a pass is about to add all blobs that are missing.
func (u *missingPins) beginPass() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.overflowedInPass = false
}

// finishPass notes that the pass has done so.
func (u *missingPins) finishPass() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.incomplete = u.overflowedInPass
}

// recountMissingPins forgets the blobs that are here by now, or that this node need not keep any
// more, and returns how many are left, and whether those are all that it lacks.
func (b *Blobs) recountMissingPins() (n int64, complete bool) {
	u := &b.missingPins
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.blobs, func(d digest.Digest, _ bool) bool { return b.local.Has(d) })
	if len(u.blobs) == 0 {
		return 0, !u.incomplete
	}
	if kept, err := b.keptOnlyForPins(b.members.Ring(), slices.Collect(maps.Keys(u.blobs))); err == nil {
		u.blobs = kept
	}
	return int64(len(u.blobs)), !u.incomplete
}
