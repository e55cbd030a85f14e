package state

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// Position is where a log ends, compared as voters do.
type Position struct{ Term, Index uint64 }

func (p Position) Before(q Position) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) < 0
}

// Unfit is an error that a renewal cures.
type Unfit struct {
	Err   error
	Floor Position // zero: the end of this node's log
	Known *Roster  // where the state cannot be opened
}

// Error implements error, without a marker that pebble adds for its own use.
func (u *Unfit) Error() string {
	return strings.ReplaceAll(u.Err.Error(), "\n<corruption detail carrier>", "")
}

func (u *Unfit) Unwrap() error { return u.Err }

// Overwritten is the error of a node that has applied what a leader of term does
// not have.
func Overwritten(term uint64, format string, args ...any) error {
	what := fmt.Errorf(format, args...)
	return &Unfit{
		Err: fmt.Errorf("%w: other members were restored from older copies, and the mesh went on without entries that this node has applied", what),
		// Such a leader has an entry of its own term after all that anybody may
		// have counted on.
		Floor: Position{Term: term},
	}
}

// Damaged makes an error of pebble's one that a renewal cures, if it is.
func Damaged(err error) error {
	if err == nil || !pebble.IsCorruptionError(err) || errors.As(err, new(*Unfit)) {
		return err
	}
	return &Unfit{Err: fmt.Errorf("the metadata on this disk is damaged: %w", err)}
}

// Verify reads the whole state, whose checksums are otherwise checked only where it
// is used. Raft does not run meanwhile.
func (s *State) Verify() error {
	return Damaged(scan(s.db, nil, func(_, _ []byte) (bool, error) { return true, nil }))
}
