package metadata

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// electionDelay gives voters in the preferred zones a head start in elections. While one of them is
// alive, other voters skip one round of pre-votes. Otherwise a remote node could win by chance, and
// all writes would cross its link until it transferred leadership. A delayed node still votes for
// others.
type electionDelay struct {
	electionTimeout   time.Duration // minimum length of an election round
	hasPreferredVoter func() bool   // reports whether another voter should campaign first
	roundTimeout      atomic.Int64  // Raft's current election timeout, which slow disks extend; 0 if unknown

	mu                        sync.Mutex
	term                      uint64
	firstAttempt, lastAttempt time.Time // when this node first and last tried to campaign in term
}

// shouldWait reports whether this node must hold back its campaign for term.
func (d *electionDelay) shouldWait(term uint64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.term != term || now.Sub(d.lastAttempt) > 4*max(d.electionTimeout, time.Duration(d.roundTimeout.Load())) { // a new term or a long gap starts a new delay
		d.term = term
		d.firstAttempt = now
	}
	d.lastAttempt = now
	return now.Sub(d.firstAttempt) < d.electionTimeout && d.hasPreferredVoter()
}

// hasBetterLeaderCandidate reports whether a live voter has a better leadRank than this node.
func (c *Catalog) hasBetterLeaderCandidate() bool {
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
