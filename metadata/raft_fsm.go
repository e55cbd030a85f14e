package metadata

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// fsm adapts state.State to raft.FSM, so that package state need not import Raft.
type fsm struct{ state *state.State }

var _ raft.BatchingFSM = fsm{}

// Apply implements raft.FSM.
func (f fsm) Apply(l *raft.Log) any { return f.state.ApplyBatch([]state.Entry{toStateEntry(l)})[0] }

// ApplyBatch implements raft.BatchingFSM. Each result is a *state.Result.
func (f fsm) ApplyBatch(logs []*raft.Log) []any {
	entries := make([]state.Entry, len(logs))
	for i, l := range logs {
		entries[i] = toStateEntry(l)
	}
	results := make([]any, len(logs))
	for i, r := range f.state.ApplyBatch(entries) {
		results[i] = r
	}
	return results
}

func toStateEntry(l *raft.Log) state.Entry {
	return state.Entry{Index: l.Index, Term: l.Term, Data: l.Data, Internal: l.Type != raft.LogCommand}
}

// Restore implements raft.FSM.
func (f fsm) Restore(stream io.ReadCloser) error { return f.state.Restore(stream) }

// Snapshot implements raft.FSM. It only records the applied index. The checkpoint that Persist makes
// may contain later commands too; Raft replays them and the state skips them, as after any restart.
func (f fsm) Snapshot() (raft.FSMSnapshot, error) {
	// Raft counts an entry as applied even if the state failed on it. A snapshot would let Raft drop
	// that entry from the log.
	if err := f.state.Failure(); err != nil {
		return nil, err
	}
	return &fsmSnapshot{state: f.state, applied: f.state.Applied()}, nil
}

// fsmSnapshot is a pending snapshot; Persist creates the checkpoint.
type fsmSnapshot struct {
	state   *state.State
	applied uint64
}

// Persist implements raft.FSMSnapshot.
func (s *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	own, ok := sink.(*snapshotSink)
	if !ok {
		return errors.New("snapshots can only be written to the node's own snapshot store")
	}
	if err := own.writeCheckpoint(s.state, s.applied); err != nil {
		return fmt.Errorf("make checkpoint: %w", err)
	}
	return nil
}

// Release implements raft.FSMSnapshot.
func (s *fsmSnapshot) Release() {}
