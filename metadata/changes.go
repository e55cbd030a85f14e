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

// Changes has what clients have asked for at the end of a Raft log. It includes commands that were never committed, because
// a stopped node cannot tell, and rejected ones unless the state contradicts them. Its JSON is a summary for nodes of other epochs.
type Changes struct {
	// Logged has all changes of settings, and the newest change and deletion of each tag and digest, from the oldest.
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

// Fork is the last entry that two logs share.
type Fork struct {
	Position
	Time time.Time // the log time there, rounded down; zero if it is unknown
}

// IsEmpty reports whether there is certainly no change.
func (c Changes) IsEmpty() bool { return c.Images == 0 && c.Settings == 0 && !c.IsIncomplete }

// ListChanges returns the changes in this node's log that are newer than since.
func (c *Catalog) ListChanges(ctx context.Context, since Fork) (Changes, error) {
	_, leave, err := c.tasks.enter(ctx)
	if err != nil {
		return Changes{}, err
	}
	defer leave()

	snapshots, err := c.snaps.ListMeta()
	if err != nil {
		return Changes{}, wrapReadError("snapshots", err)
	}
	log := changeLog{entries: c.logs, snapshots: snapshots, lastCommand: c.state.Last(), state: c.state, names: c.state}
	return log.readChanges(since), nil
}

// changeLog is a Raft log, with what is known of the entries that it lacks.
type changeLog struct {
	entries     raft.LogStore
	snapshots   []raftstore.SnapshotMeta
	lastCommand Position
	state       *state.State
	names       nameResolver // has applied lastCommand; nil if no state has
	isDamaged   bool
}

// readChanges returns the changes that are newer than since.
func (l changeLog) readChanges(since Fork) (found Changes) {
	changes, isComplete := l.readLog(since.Position)
	changes = l.omitRejected(changes)
	if !isComplete || l.isDamaged {
		found.IsIncomplete = true
		changes = l.addCompacted(changes, since.Time)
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

// readLog returns the changes of the entries that are newer than since, from the newest. Entries are compared by term first,
// because another leader may have written its own entries at indexes below that of since.
func (l changeLog) readLog(since Position) (changes []LoggedChange, isComplete bool) {
	first, firstErr := l.entries.FirstIndex()
	last, lastErr := l.entries.LastIndex()
	if firstErr != nil || lastErr != nil {
		return nil, false
	}

	// A state from a snapshot can have commands that this log never had.
	if first == 0 || last < l.lastCommand.Index {
		return nil, !since.Before(l.lastCommand)
	}

	isComplete = true
	isSeen := map[string]bool{} // a retry appends its command again
	for index := last; index >= first; index-- {
		var entry raft.Log
		if l.entries.GetLog(index, &entry) != nil {
			return changes, false
		}
		if !since.Before(Position{Term: entry.Term, Index: index}) {
			break
		}

		if index == first && first > 1 && since.Before(l.boundPredecessor(entry)) {
			isComplete = false
		}
		if entry.Type != raft.LogCommand {
			continue
		}

		cmd := new(wire.Command)
		if proto.Unmarshal(entry.Data, cmd) != nil {
			isComplete = false
			continue
		}
		if !isRequested(cmd) || isSeen[cmd.RequestId] {
			continue
		}
		isSeen[cmd.RequestId] = cmd.RequestId != ""
		for _, change := range slices.Backward(listEffects(cmd)) {
			change.index = index
			changes = append(changes, change)
		}
	}
	return changes, isComplete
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
