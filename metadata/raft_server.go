package metadata

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// raftServer implements raftnet.Server. Raft may use its transport before Catalog.startedRaft is set.
type raftServer struct{ c *Catalog }

func (s raftServer) IsLeaderInTerm(term uint64) bool {
	r := s.c.startedRaft.Load() // nil until the observer that notifies leaderWatchers is registered
	if r == nil {
		return false
	}
	// Use the leader ID rather than State, which changes only after the watchers are notified.
	_, leader := r.LeaderWithID()
	return string(leader) == s.c.cfg.ID && r.CurrentTerm() == term
}

func (s raftServer) IsNonVoter(id raft.ServerID) bool {
	r := s.c.startedRaft.Load()
	return r != nil && slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(server raft.Server) bool {
		return server.ID == id && server.Suffrage == raft.Nonvoter
	})
}

func (s raftServer) ReadEntry(index uint64) (*raft.Log, bool) {
	r := s.c.startedRaft.Load()
	if r == nil || index > r.LastIndex() {
		return nil, false
	}
	l := new(raft.Log)
	return l, s.c.logCache.GetLog(index, l) == nil
}

func (s raftServer) CommitIndex() uint64 {
	if r := s.c.startedRaft.Load(); r != nil {
		return r.CommitIndex()
	}
	return 0
}

func (s raftServer) PrepareAppend(a *raft.AppendEntriesRequest) { attachPrevEntryTime(s.c.logs, a) }

func (s raftServer) SendBarrier() { s.c.sendBarrierAsync() }

// WatchRestore implements raftnet.Server.
func (s raftServer) WatchRestore() (await func(timeout time.Duration) bool) {
	ended := s.c.restoreEnded.Load()
	return func(timeout time.Duration) bool {
		if ended == nil || !s.c.isSoleVoter() { // the demotions before the last need the other voters
			return false
		}

		select {
		case <-*ended:
			return true
		case <-time.After(timeout):
			return false
		}
	}
}

func (s raftServer) MayCampaign(term, index uint64) bool {
	return !s.c.hasJustAbandonedLead() && s.c.isEligibleLeader(state.Position{Term: term, Index: index})
}

func (s raftServer) HasPreferredVoter() bool { return s.c.hasBetterLeaderCandidate() }

func (s raftServer) ObserveVoteReply(took time.Duration) { s.c.observeVoteReply(took) }

func (s raftServer) IsSuspended() bool { return s.c.isSuspended() || s.c.isAbandoningLead() }

func (s raftServer) IsAbstaining() bool { return s.c.isAbstaining() }

func (s raftServer) RefusesSender(id string) bool {
	return s.c.history.outdated.Load() != nil || s.c.history.isSuspect(id)
}

// ObserveLogEnd notices an old copy of a sole voter, which has committed every entry that it ever sent. A member of
// an earlier release may exit before it shows any other sign.
func (s raftServer) ObserveLogEnd(id raft.ServerID, index uint64) {
	r := s.c.startedRaft.Load()
	if r != nil && index > r.LastIndex() && s.c.isSoleVoter() {
		s.c.history.noteNewerMember(newerMember{id: string(id), entry: appliedEntry{index: index}})
	}
}
