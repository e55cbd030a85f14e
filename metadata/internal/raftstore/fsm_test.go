package raftstore

import (
	"testing"

	"github.com/hashicorp/raft"
)

// TestNoSnapshotOfFailure: Raft counts an entry as applied that the state
// refused, and would drop it from the log after a snapshot.
func TestNoSnapshotOfFailure(t *testing.T) {
	f := FSM{newReplica(t).State}
	if _, err := f.Snapshot(); err != nil {
		t.Fatal(err)
	}
	f.Apply(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: []byte("not a command")})
	if _, err := f.Snapshot(); err != nil {
		t.Fatalf("after an entry of Raft's own: %v", err)
	}
	f.Apply(&raft.Log{Index: 2, Term: 1, Type: raft.LogCommand, Data: []byte("not a command")})
	if _, err := f.Snapshot(); err == nil {
		t.Error("a state that refused an entry makes a snapshot")
	}
}
