package raftstore

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// FSM adapts state.State to raft.FSM, so that package state need not import Raft.
type FSM struct{ State *state.State }

var _ raft.BatchingFSM = FSM{}

// Apply implements raft.FSM.
func (f FSM) Apply(l *raft.Log) any { return f.State.ApplyBatch([]state.Entry{ToStateEntry(l)})[0] }

// ApplyBatch implements raft.BatchingFSM. Each result is a *state.Result.
func (f FSM) ApplyBatch(logs []*raft.Log) []any {
	entries := make([]state.Entry, len(logs))
	for i, l := range logs {
		entries[i] = ToStateEntry(l)
	}
	results := make([]any, len(logs))
	for i, r := range f.State.ApplyBatch(entries) {
		results[i] = r
	}
	return results
}

func ToStateEntry(l *raft.Log) state.Entry {
	return state.Entry{Index: l.Index, Term: l.Term, Data: l.Data, Internal: l.Type != raft.LogCommand}
}

// Restore implements raft.FSM.
func (f FSM) Restore(stream io.ReadCloser) error { return f.State.Restore(stream) }

// Snapshot implements raft.FSM. It only records the applied index. The checkpoint that Persist makes
// may contain later commands too; Raft replays them and the state skips them, as after any restart.
func (f FSM) Snapshot() (raft.FSMSnapshot, error) {
	// Raft counts an entry as applied even if the state failed on it. A snapshot would let Raft drop
	// that entry from the log.
	if err := f.State.Failure(); err != nil {
		return nil, err
	}
	return &fsmSnapshot{state: f.State, applied: f.State.Applied()}, nil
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
