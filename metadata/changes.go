package metadata

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Changes has what clients have asked for at the end of a Raft log. It includes commands that were never committed or were
// rejected, because a stopped node cannot tell. Its JSON is a summary for nodes of other epochs.
type Changes struct {
	// Logged has all changes of settings, and the newest change of each tag and digest, from the oldest.
	Logged []LoggedChange `json:"-"`

	Images   int `json:"images,omitempty"`   // pushes, moves and deletions
	Settings int `json:"settings,omitempty"` // changes of settings, accounts, blocks and sites
	// Names describes some of the changes, and Revocations is the number of those at its start that may withdraw access.
	// The caller sets both, because this package does not interpret settings.
	Names       []string  `json:"names,omitempty"`
	Revocations int       `json:"revocations,omitempty"`
	Last        time.Time `json:"last,omitzero"` // when the newest was proposed
	// IsIncomplete says that part of the log is gone or damaged, so there may be more.
	IsIncomplete bool `json:"incomplete,omitempty"`
}

// Position identifies an entry of the Raft log.
type Position = state.Position

// IsEmpty reports whether there is certainly no change.
func (c Changes) IsEmpty() bool { return c.Images == 0 && c.Settings == 0 && !c.IsIncomplete }

// ListChanges returns the changes in this node's log that are newer than since.
func (c *Catalog) ListChanges(ctx context.Context, since Position) (Changes, error) {
	_, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return Changes{}, err
	}
	defer leave()

	snapshots, err := c.snaps.ListMeta()
	if err != nil {
		return Changes{}, wrapReadError("snapshots", err)
	}
	return changeLog{c.logs, snapshots, c.state.Last()}.readChanges(since), nil
}

// changeLog is a Raft log, with what is known of the entries that it lacks.
type changeLog struct {
	entries     raft.LogStore
	snapshots   []raftstore.SnapshotMeta
	lastCommand Position
}

// readChanges returns the changes that are newer than since. Entries are compared by term first, because another leader
// may have written its own entries at indexes below that of since.
func (l changeLog) readChanges(since Position) (found Changes) {
	first, firstErr := l.entries.FirstIndex()
	last, lastErr := l.entries.LastIndex()
	if firstErr != nil || lastErr != nil {
		return Changes{IsIncomplete: true}
	}

	// A state from a snapshot can have commands that this log never had.
	if first == 0 || last < l.lastCommand.Index {
		return Changes{IsIncomplete: since.Before(l.lastCommand)}
	}

	var changes []LoggedChange  // from the newest
	isSeen := map[string]bool{} // a retry appends its command again
	for index := last; index >= first; index-- {
		var entry raft.Log
		if l.entries.GetLog(index, &entry) != nil {
			found.IsIncomplete = true
			break
		}
		if !since.Before(Position{Term: entry.Term, Index: index}) {
			break
		}

		if index == first && first > 1 && since.Before(l.boundPredecessor(entry)) {
			found.IsIncomplete = true
		}
		if entry.Type != raft.LogCommand {
			continue
		}

		cmd := new(wire.Command)
		if proto.Unmarshal(entry.Data, cmd) != nil {
			found.IsIncomplete = true
			continue
		}
		if !isRequested(cmd) || isSeen[cmd.RequestId] {
			continue
		}
		isSeen[cmd.RequestId] = cmd.RequestId != ""
		for _, change := range slices.Backward(listEffects(cmd)) {
			changes = append(changes, change)
		}
	}

	found.Logged = keepNewestStates(changes)
	slices.Reverse(found.Logged)
	for _, change := range found.Logged {
		if change.Action == ActionConfigure {
			found.Settings++
		} else {
			found.Images++
		}
		if change.Time.After(found.Last) {
			found.Last = change.Time
		}
	}
	return found
}

// boundPredecessor returns the latest position that the entry before first, which the log lacks, can have had.
func (l changeLog) boundPredecessor(first raft.Log) Position {
	for _, snapshot := range l.snapshots {
		if snapshot.Index == first.Index-1 {
			return Position{Term: snapshot.Term, Index: snapshot.Index}
		}
	}
	return Position{Term: first.Term, Index: first.Index - 1}
}
