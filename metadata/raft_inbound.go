package metadata

//lint:file-ignore SA1019 the deprecated Leader field carries the append time of the previous entry

import (
	"encoding/binary"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// This file checks inbound Raft RPCs before Raft sees them.
//
// Raft treats two entries with the same index and term as identical, because each term has one
// leader. That holds only while voters keep what they have stored. A voter restored from an older
// copy has forgotten its vote, so two diverging logs can have different leaders in the same term.
// Entries are therefore also compared by the time at which their leader appended them, which Raft
// stores and sends with each entry.

// interceptRPC answers an RPC that Raft must not see, and reports whether it did: a vote request from a
// candidate that resync_votes.go rules out, a pre-vote request during an election, or entries from a diverged log.
func (c *Catalog) interceptRPC(rpc raft.RPC) bool {
	term := c.raft.CurrentTerm()
	if c.isAbstaining() && !c.reclaimer.isOwnSnapshot(rpc) && !c.isStaleAppend(rpc) {
		rpc.Respond(nil, errAbstaining)
		return true
	}
	switch a := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		if a.Term > c.spentTerm.Load() && c.isEligibleLeader(state.Position{Term: a.LastLogTerm, Index: a.LastLogIndex}) {
			return false
		}
		rpc.Respond(&raft.RequestVoteResponse{Term: term}, nil)
	case *raft.RequestPreVoteRequest:
		// While a term or vote is being stored, an election is under way. Raft would grant the request
		// afterwards, and the second candidate would split the vote.
		if !c.logs.IsSavingTermOrVote() && c.isEligibleLeader(state.Position{Term: a.LastLogTerm, Index: a.LastLogIndex}) {
			return false
		}
		rpc.Respond(&raft.RequestPreVoteResponse{Term: term}, nil)
	case *raft.AppendEntriesRequest:
		if a.Term < term { // Raft rejects a stale term itself
			return false
		}
		if c.rejectDivergentAppend(rpc, a) || c.rejectAppendAfterLostTail(rpc) {
			return true
		}
		c.matchSnapshotEnd(a)
		return false
	default:
		return false
	}
	return true
}

// matchSnapshotEnd lets Raft accept entries that directly follow a snapshot, if this node has some of them already. The
// leader repeats them after a lost response. Raft would look for the previous entry in the log, reject them, and get the
// whole snapshot again. It skips that check for a previous index of 0.
func (c *Catalog) matchSnapshotEnd(a *raft.AppendEntriesRequest) {
	first, err := c.logs.FirstIndex()
	if err != nil || len(a.Entries) == 0 || a.PrevLogEntry == 0 || a.PrevLogEntry+1 != first {
		return
	}

	snapshots, _ := c.snaps.ListMeta() // without them, Raft decides
	for _, snapshot := range snapshots {
		if snapshot.Index == a.PrevLogEntry && snapshot.Term == a.PrevLogTerm {
			a.PrevLogEntry = 0
			a.PrevLogTerm = 0
			return
		}
	}
}

// rejectAppendAfterLostTail has the metadata opened again if a snapshot has emptied a log that went beyond it, and reports
// whether it did. Raft still remembers the end of that log. It would reject all entries, or accept later ones and panic
// at the gap.
func (c *Catalog) rejectAppendAfterLostTail(rpc raft.RPC) bool {
	// In this order, an append that Raft stores meanwhile cannot look like a lost tail.
	remembered := c.raft.LastIndex()
	first, err := c.logs.FirstIndex()
	if err != nil || first != 0 || remembered <= c.raft.AppliedIndex() {
		return false
	}

	c.requestReopen("a snapshot has replaced a longer log")
	rpc.Respond(nil, ErrReopen)
	return true
}

// rejectDivergentAppend rejects entries from a log that has diverged from this node's in a way that
// Raft would not notice, and reports whether it did.
func (c *Catalog) rejectDivergentAppend(rpc raft.RPC, a *raft.AppendEntriesRequest) bool {
	index, term := findSameTermConflict(c.logs, a)
	first, err := c.logs.FirstIndex()
	switch {
	case err != nil:
		return false
	case index > a.LeaderCommitIndex && term == a.Term:
		// The term had another leader before this one, and the conflicting entries are not committed
		// yet. Force a new term, in which the voters choose between the logs.
		rpc.Respond(&raft.AppendEntriesResponse{Term: a.Term + 1}, nil)
		return true
	case index > 0:
		err = state.Overwritten(a.Term, "the leader has another entry %d of term %d", index, term)
	case a.PrevLogEntry == 0 && len(a.Entries) > 0 && (first > 1 || (first == 0 && a.LeaderCommitIndex < c.lastDispatchedCommand())):
		// The leader searched its whole log and found no entry in common with this node. Raft would
		// reject these entries forever, or start a log that ends before the state.
		err = state.Overwritten(a.Term, "the leader begins at entry 1, and entry %d was applied", c.lastDispatchedCommand())
	default:
		return false
	}
	c.refuseLeader(string(a.ID), err, false)
	rpc.Respond(nil, err)
	return true
}

// findSameTermConflict returns the first entry in the request that matches a local entry in index and
// term but not in append time, or 0 and 0. Two leaders can use one term after members were restored
// from old copies of their disks, and Raft cannot detect that.
func findSameTermConflict(s *raftstore.Log, a *raft.AppendEntriesRequest) (index, term uint64) {
	if appendedAt, ok := prevEntryTime(a); ok {
		if t, here := s.TermAndAppendTime(a.PrevLogEntry); t == a.PrevLogTerm && here != appendedAt {
			return a.PrevLogEntry, t
		}
	}
	last, err := s.LastIndex()
	if err != nil {
		return 0, 0
	}
	for _, l := range a.Entries {
		if l.Index > last {
			break
		}
		t, appendedAt := s.TermAndAppendTime(l.Index)
		if t != l.Term { // Raft resolves a conflict of terms itself
			break
		}
		if appendedAt != l.AppendedAt.UnixNano() {
			return l.Index, t
		}
	}
	return 0, 0
}

// attachPrevEntryTime adds the append time of the previous entry to a request, which otherwise
// identifies that entry only by index and term. The time is sent in the deprecated Leader field.
// Raft reads that field only if the header has no address, and every version of flotilla sets one.
func attachPrevEntryTime(s *raftstore.Log, a *raft.AppendEntriesRequest) {
	if term, made := s.TermAndAppendTime(a.PrevLogEntry); term == a.PrevLogTerm && term != 0 && len(a.Addr) > 0 {
		a.Leader = binary.BigEndian.AppendUint64(nil, uint64(made))
	}
}

// prevEntryTime returns the append time, in Unix nanoseconds, of the entry that precedes the request's
// entries. The leader sends it in the Leader field (see attachPrevEntryTime). ok is false if it is absent.
func prevEntryTime(a *raft.AppendEntriesRequest) (made int64, ok bool) {
	if len(a.Leader) != 8 || a.PrevLogEntry == 0 {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(a.Leader)), true
}

// lastDispatchedCommand returns the index of the last command that the state has applied or that
// Raft has queued for it.
func (c *Catalog) lastDispatchedCommand() uint64 {
	index := c.state.Applied()
	if r := c.startedRaft.Load(); r != nil {
		if last, ok := c.logs.LastCommandUpTo(r.AppliedIndex()); ok {
			index = max(index, last)
		}
	}
	return index
}

// checkSnapshotCoversApplied returns an error if the leader's snapshot lacks a command that this
// node has applied. Installing it would leave the state ahead of the log, with no way to check that
// the leader's next entries match the applied ones.
func (c *Catalog) checkSnapshotCoversApplied(end state.Position) error {
	dispatched := c.lastDispatchedCommand()
	term := c.logs.TermAt(dispatched)
	if term == 0 {
		term = c.state.Last().Term
	}
	if end.Index > dispatched || (end.Index == dispatched && end.Term == term) {
		return nil
	}
	leader, err := c.logs.GetUint64([]byte(raftstore.TermKey))
	if err != nil {
		return err
	}
	return state.Overwritten(leader, "the leader's snapshot ends at entry %d of term %d, and entry %d of term %d was applied", end.Index, end.Term, dispatched, term)
}
