package mesh

import (
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
)

// maxUnkept bounds the missing pinned blobs that are checked again for each Health.
const maxUnkept = 256

// unkept is pinned blobs that this node keeps for its zone and was found to lack. Passes are
// minutes apart, and Health is to follow a push, a pull and the removal of a pin at once. The
// zero value is ready.
type unkept struct {
	mu    sync.Mutex
	blobs map[digest.Digest]bool
	cut   bool // some were left out, and no pass has added all since
	again bool // some were left out since the last pass began
}

// add notes d, unless there are too many.
func (u *unkept) add(d digest.Digest) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.blobs == nil {
		u.blobs = map[digest.Digest]bool{}
	}
	if len(u.blobs) < maxUnkept {
		u.blobs[d] = true
	}
	if !u.blobs[d] {
		u.cut, u.again = true, true
	}
}

// passBegins notes that a pass is about to add all blobs that are missing.
func (u *unkept) passBegins() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.again = false
}

// allAdded notes that the pass has done so.
func (u *unkept) allAdded() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.cut = u.again
}

// recountUnkept forgets the blobs that are here by now, or that this node need not keep any
// more, and returns how many are left, and whether those are all that it lacks.
func (b *Blobs) recountUnkept() (n int64, all bool) {
	u := &b.unkept
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.blobs, func(d digest.Digest, _ bool) bool { return b.local.Has(d) })
	if len(u.blobs) == 0 {
		return 0, !u.cut
	}
	if kept, err := b.kept(b.members.Ring(), slices.Collect(maps.Keys(u.blobs))); err == nil {
		u.blobs = kept
	}
	return int64(len(u.blobs)), !u.cut
}
