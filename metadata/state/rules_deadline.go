package state

import "github.com/cockroachdb/pebble/v2"

// missedDeadline reports whether a command is too late to reference uploaded bytes, which their node
// may have garbage-collected by now. Deadlines are ignored below level 4.
func (t *tx) missedDeadline(deadline int64) (bool, error) {
	if t.level < LevelNamedBy {
		return false, nil
	}
	return isOverdue(t.batch, t.progress.now, deadline)
}

// Overdue reports whether a command with this deadline, in log time, would be rejected now.
func (s *State) Overdue(deadline int64) (bool, error) {
	now := s.Now().UnixNano()
	db, err := s.acquireDB()
	if err != nil {
		return false, err
	}
	defer s.mu.RUnlock()
	return isOverdue(db, now, deadline)
}

// isOverdue reports whether deadline has passed, or has been invalidated early by invalidateDeadlinesUpTo. A
// deadline of 0 never passes.
func isOverdue(r pebble.Reader, now, deadline int64) (bool, error) {
	if deadline == 0 {
		return false, nil
	}
	fence, err := readDeadlineFence(r)
	return now > deadline || deadline <= fence, err
}

// invalidateDeadlinesUpTo makes all deadlines up to the given log time count as missed. It also advances log
// time, even if the leader's clock stands still, so that bytes uploaded again get a deadline beyond
// the fence.
func (t *tx) invalidateDeadlinesUpTo(to int64) error {
	fence, err := readDeadlineFence(t.batch)
	if err != nil || to <= fence {
		return err
	}
	t.progress.now++
	return t.batch.Set([]byte{keyFence}, encodeTime(to), nil)
}

// readDeadlineFence returns the latest deadline that invalidateDeadlinesUpTo has invalidated, or 0.
func readDeadlineFence(r pebble.Reader) (fence int64, err error) {
	_, err = get(r, []byte{keyFence}, func(v []byte) (err error) {
		fence, err = decodeTime(v)
		return err
	})
	return fence, err
}
