package state

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// maxCachedSpaces limits the cache of SpaceOf to about 10 MB. Further repositories are scanned each
// time.
const maxCachedSpaces = 65_536

// spaceSlot is an entry of the cache of SpaceOf. It is empty until its scan has ended.
type spaceSlot = atomic.Pointer[Space]

// spaceTracker keeps the cached spaces, the meters and the rankings of tags equal to the database. It stores nothing
// there, so it needs no feature level, and it reads the keys of each batch, so it is independent of the rules. It
// does no work while it has none of them.
type spaceTracker struct {
	scanning chan struct{} // admits one scan at a time, because its memory grows with the repository

	mu     sync.Mutex // guards the fields below, and is held across each commit
	slots  map[string]*spaceSlot
	meters []*Meter // those that follow the commits
	shared sharedBlobs

	unclaimed []*Meter // meters from before the restart that NewMeter has not returned yet
	rankings  tagRankings
}

// beginScan waits until no other scan is running, and returns the function that ends this scan. The caller
// must not hold State.mu.
func (t *spaceTracker) beginScan(ctx context.Context) (end func(), err error) {
	select {
	case t.scanning <- struct{}{}:
		return func() { <-t.scanning }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// viewBetweenCommits calls read with a snapshot. register runs with spaceTracker.mu held, so every
// commit is either in the snapshot or sees what register has added.
func (s *State) viewBetweenCommits(register func(), read func(pebble.Reader) error) error {
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()
	s.space.mu.Lock()
	snap := db.NewSnapshot()
	register()
	s.space.mu.Unlock()
	defer snap.Close()
	return read(snap)
}

func (t *spaceTracker) cached(repo string) (Space, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slot := t.slots[repo]; slot != nil && slot.Load() != nil {
		return *slot.Load(), true
	}
	return Space{}, false
}

// reserveSlot returns the slot for a scan of repo. A commit during the scan removes the slot from the
// cache, so the outdated result is not served. t.mu must be held.
func (t *spaceTracker) reserveSlot(repo string) *spaceSlot {
	slot := new(spaceSlot)
	if t.slots == nil {
		t.slots = map[string]*spaceSlot{}
	}
	if len(t.slots) < maxCachedSpaces {
		t.slots[repo] = slot
	}
	return slot
}

// reset forgets everything, because the database is being replaced.
func (t *spaceTracker) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resetLocked()
}

func (t *spaceTracker) resetLocked() {
	for _, m := range t.meters {
		m.isCounted.Store(false)
	}
	t.slots = nil
	t.meters = nil
	t.rankings = tagRankings{}
}

// commit commits the indexed batch b to db, and updates the cache and the meters.
func (t *spaceTracker) commit(db *pebble.DB, b *pebble.Batch, added newManifestSizes, o *pebble.WriteOptions) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.slots)+len(t.meters) > 0 && !t.accountForBatch(db, b, added) {
		t.resetLocked()
	}
	if !t.rankings.isEmpty() && t.rankings.followBatch(db, b) != nil {
		t.resetLocked()
	}

	err := b.Commit(o)
	if err != nil {
		t.resetLocked()
	}
	return err
}

// accountForBatch drops the cached spaces of the repositories that b changes, and adds their growth to the
// meters. It reports false if it cannot tell what b changes.
func (t *spaceTracker) accountForBatch(db *pebble.DB, b *pebble.Batch, added newManifestSizes) bool {
	var changes meteredChanges
	for writes := b.Reader(); ; {
		kind, key, _, ok, err := writes.Next()
		switch {
		case err != nil:
			return false
		case !ok:
			return changes.addToMeters(db, b, t.shared, added) == nil
		case len(key) == 0 || (key[0] != keyRepo && key[0] != keyDigest):
			continue
		case kind == pebble.InternalKeyKindRangeDelete:
			return false
		case key[0] == keyRepo:
			repo, _, _ := bytes.Cut(key[1:], []byte{0})
			delete(t.slots, string(repo))
		}
		if len(t.meters) > 0 {
			changes.record(t.meters, key, kind == pebble.InternalKeyKindSet)
		}
	}
}

// stopFollowing removes m from the meters. t.mu must be held.
func (t *spaceTracker) stopFollowing(m *Meter) {
	t.meters = slices.DeleteFunc(t.meters, func(other *Meter) bool { return other == m })
}

// isFollowing reports whether commits update m. t.mu must be held.
func (t *spaceTracker) isFollowing(m *Meter) bool { return slices.Contains(t.meters, m) }
