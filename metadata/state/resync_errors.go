package state

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// Position is the term and index of a log entry.
type Position struct{ Term, Index uint64 }

// Before reports whether a log that ends at p is less up to date than one that ends at q, by Raft's
// election rule.
func (p Position) Before(q Position) bool {
	return cmp.Or(cmp.Compare(p.Term, q.Term), cmp.Compare(p.Index, q.Index)) < 0
}

// Unfit reports local metadata that is corrupt or has diverged from the mesh. The cure is a resync:
// the node discards it and fetches it from the leader.
type Unfit struct {
	Err   error
	Floor Position // during the resync, the node votes only for logs that reach Floor; zero means the end of its own log
	Known *Roster  // members salvaged from a state that failed to open, or nil

	IsOverwritten bool // the metadata has confirmed changes that the mesh lacks
}

// Error returns the message without pebble's internal corruption marker.
func (u *Unfit) Error() string {
	return strings.ReplaceAll(u.Err.Error(), "\n<corruption detail carrier>", "")
}

func (u *Unfit) Unwrap() error { return u.Err }

// Overwritten returns the Unfit error for a node that has applied entries which the leader of term
// does not have.
func Overwritten(term uint64, format string, args ...any) error {
	what := fmt.Errorf(format, args...)
	return &Unfit{
		Err: fmt.Errorf("%w: other members were restored from older copies, and the mesh went on without entries that this node has applied", what),
		// That leader has an entry of its own term, which follows every entry that may have counted
		// towards a quorum.
		Floor:         Position{Term: term},
		IsOverwritten: true,
	}
}

// Damaged wraps a pebble corruption error in Unfit. It returns other errors unchanged, including failed reads.
func Damaged(err error) error {
	if err == nil || !pebble.IsCorruptionError(err) || errors.Is(err, ErrReadFailed) || errors.As(err, new(*Unfit)) {
		return err
	}
	return &Unfit{Err: fmt.Errorf("the metadata on this disk is damaged: %w", err)}
}
