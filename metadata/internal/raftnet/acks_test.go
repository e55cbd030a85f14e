package raftnet

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// TestAcksOfAnotherTerm: a later leader may have replaced the entries that a member acknowledged.
func TestAcksOfAnotherTerm(t *testing.T) {
	var acks logAcks
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	acks.record("b", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 8, Entries: make([]*raft.Log, 2)})
	if !acks.awaitAny(ended, []string{"b"}, 1, 10) || acks.awaitAny(ended, []string{"b"}, 1, 11) || acks.awaitAny(ended, []string{"b"}, 3, 10) {
		t.Error("want entry 10 of term 1, and neither a later entry nor a later term")
	}
	acks.record("c", &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10})
	acks.record("b", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 10})
	if acks.awaitAny(ended, []string{"b"}, 3, 10) {
		t.Error("an acknowledgement of term 1 counts in term 3")
	}
}

func TestEachWaiterWakesAtItsAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var acks logAcks
		stored := make(chan uint64, 2)
		for _, index := range []uint64{1, 2} {
			go func() {
				if acks.awaitAny(t.Context(), []string{"b"}, 1, index) {
					stored <- index
				}
			}()
		}

		for index := range uint64(3) {
			synctest.Wait()
			acks.record("b", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: index})
			acks.record("c", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 9})
			synctest.Wait()
			if got := uint64(len(stored)); got != index {
				t.Errorf("after b has stored entry %d, %d waiters have returned, want %[1]d", index, got)
			}
		}
	})
}
