package metadata

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A candidate stores its term and vote, and then a voter stores the same: three writes each, of two
// syncs. On a slow disk that takes longer than Timing.Election, and every round would time out. So a
// round lasts as long as these writes were measured to take. Fast disks never exceed the minimum. The
// heartbeat timeout is not extended, so the loss of a leader is noticed as quickly on any disk.

const (
	writesPerVote = 3
	syncsPerWrite = 2
	// maxElectionStretch limits a round, in multiples of Timing.Election.
	maxElectionStretch = 20
)

// voteDurations measures how long storing a vote takes. It is safe for concurrent use.
type voteDurations struct {
	mu    sync.Mutex
	write time.Duration // one write of this node's term or vote
	reply time.Duration // slowest response to a vote request since a leader was last known
}

// electionTimeout returns the estimated duration of one election round plus 25 %, limited to between least
// and maxElectionStretch times least.
func (v *voteDurations) electionTimeout(least time.Duration) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	own := writesPerVote * v.write
	return min(max((own+max(own, v.reply))*5/4, least), maxElectionStretch*least)
}

// isElectionOverdue reports whether an election should have ended by now, at the measured length of
// a round.
func (c *Catalog) isElectionOverdue() bool {
	return c.isLeaderSilentFor(leaderWaitRounds * c.voteDurations.electionTimeout(c.cfg.Timing.Election))
}

// updateVoteDurations calls change with c.voteDurations locked, and adapts Raft's election timeout.
// It does not block, so Raft's goroutines may call it.
func (c *Catalog) updateVoteDurations(change func(*voteDurations)) {
	c.voteDurations.mu.Lock()
	change(&c.voteDurations)
	c.voteDurations.mu.Unlock()
	c.applyElectionTimeout()
}

func (c *Catalog) applyElectionTimeout() {
	err := c.reloadRaftConfig(func(conf *raft.ReloadableConfig) {
		conf.ElectionTimeout = c.voteDurations.electionTimeout(c.cfg.Timing.Election)
		c.trans.SetRoundTimeout(conf.ElectionTimeout)
	})
	if err != nil {
		c.log.Warn("could not adapt the election timeout to the disk", "error", err)
	}
}

func (c *Catalog) observeStableWrite(took time.Duration) {
	c.updateVoteDurations(func(v *voteDurations) { v.write = took })
}

// observeAppend lowers the estimated duration of a vote's disk write if a log append shows that the disk has
// become faster. An append never raises the estimate, because a large append says little about a small write.
// It also reports the duration to Config.OnLogged.
func (c *Catalog) observeAppend(took time.Duration) {
	c.updateVoteDurations(func(v *voteDurations) { v.write = min(v.write, syncsPerWrite*took) })
	if c.cfg.OnLogged != nil {
		c.cfg.OnLogged(took)
	}
}

// observeVoteReply lets a node with a fast disk wait for a voter with a slow one. A response that
// arrives after the election was not needed for it.
func (c *Catalog) observeVoteReply(took time.Duration) {
	if c.startedRaft.Load() != nil && c.leader() == "" {
		c.updateVoteDurations(func(v *voteDurations) { v.reply = max(v.reply, took) })
	}
}

func (c *Catalog) forgetVoteReplies() {
	c.updateVoteDurations(func(v *voteDurations) { v.reply = 0 })
}

// reloadRaftConfig applies change to Raft's configuration. It does nothing before Raft has started.
func (c *Catalog) reloadRaftConfig(change func(*raft.ReloadableConfig)) error {
	r := c.startedRaft.Load()
	if r == nil {
		return nil
	}
	c.reloadMu.Lock()
	defer c.reloadMu.Unlock()
	old := r.ReloadableConfig()
	conf := old
	change(&conf)
	if conf == old {
		return nil
	}
	return r.ReloadConfig(conf)
}

// hasBetterLeaderCandidate reports whether a live voter has a better leadRank than this node.
func (c *Catalog) hasBetterLeaderCandidate() bool {
	if c.startedRaft.Load() == nil {
		return false
	}
	members := c.state.Members()
	alive := c.cfg.Alive()
	voters, _ := c.votersAndNonVoters()
	e := newVoterPlan(c.state.Cluster(), members, voters)
	var self Member // outside every zone, until this node has learned of its own membership
	if at := slices.IndexFunc(members, func(m Member) bool { return m.ID == c.cfg.ID }); at >= 0 {
		self = members[at]
	}
	return slices.ContainsFunc(members, func(m Member) bool {
		return e.leadRank(m) < e.leadRank(self) && slices.Contains(voters, m.ID) && slices.Contains(alive, m.ID)
	})
}
