package metadata

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// Members join and leave through log entries, and the leader reconciles the Raft configuration with
// them, one change at a time. Every member becomes at least a non-voter, the chosen ones become
// voters (voters_plan.go), and a removed member leaves the configuration after its demotion
// (members_remove.go). Finally, the leader transfers leadership to a voter that more members reach
// or that is faster (voters_reach.go), or else to one in the preferred zones.

// voterChange is the promotion or demotion of one server.
type voterChange struct {
	id      string
	promote bool // false means demote
}

// nextVoterChange returns the next step from the current voters, leader first, towards picked. ready
// reports whether a member has caught up and may be promoted. A leader that is not picked transfers
// leadership to the first picked voter, which then demotes it.
//
// A dead voter is demoted before its replacement is promoted: it only raises the quorum, and one
// more voter that can fail would raise it further. A live voter is demoted afterwards. To grow by
// two voters, the first is promoted only if the second can follow immediately.
func nextVoterChange(voters, picked []string, alive map[string]bool, ready func(id string) bool) (voterChange, bool) {
	toDemote := without(voters, picked)
	toPromote := without(picked, voters)
	promotable := slices.DeleteFunc(slices.Clone(toPromote), func(id string) bool { return !ready(id) })
	for _, id := range toDemote {
		if !alive[id] && (len(toPromote) == 0 || len(promotable) > 0) {
			return voterChange{id, false}, true
		}
	}
	if len(promotable) > 1 || (len(promotable) == 1 && (len(voters)%2 == 0 || len(toDemote) > 0)) {
		return voterChange{promotable[0], true}, true
	}
	if len(toPromote) == 0 && len(toDemote) > 0 {
		return voterChange{toDemote[len(toDemote)-1], false}, true
	}
	return voterChange{}, false
}

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(id string) bool { return slices.Contains(b, id) })
}

// reconcileState is the state that the leader keeps between reconcile passes within one term.
type reconcileState struct {
	term          uint64
	liveness      map[string]memberLiveness
	evenSince     time.Time // when the number of voters became even; zero while it is odd
	promoted      string    // ID of the most recently promoted voter
	removedSince  map[string]time.Time
	keepLeadUntil time.Time     // no transfer to a preferred zone before this time
	ranking       *reachRanking // shared by all terms
}

// minLeadPeriods is how long a leader outside the preferred zones keeps leadership, in multiples of
// Timing.Stable. It stops leadership from flapping between zones with an unstable link.
const minLeadPeriods = 5

// memberLiveness debounces the liveness that gossip reports: alive changes only after a report has
// been stable.
type memberLiveness struct {
	alive       bool
	gossipAlive bool      // latest report from gossip
	since       time.Time // when this leader first saw the current value of gossipAlive
	flaps       int       // number of times alive turned false
}

// maxFlapPenalty caps the flaps that are counted. Each flap after the first doubles the time that a
// member must be up to count as alive.
const maxFlapPenalty = 5

// updateLiveness records the current gossip view, and returns which members count as alive. A voter
// counts as alive until it has been down for stablePeriod. The more often a member has been down,
// the longer it must be up again; otherwise votes would follow an unstable link.
func (t *reconcileState) updateLiveness(members []Member, alive, voters []string, now time.Time, stablePeriod time.Duration) map[string]bool {
	stable := make(map[string]bool)
	for _, m := range members {
		s, known := t.liveness[m.ID]
		if !known {
			s.alive = slices.Contains(voters, m.ID)
		}
		if gossipAlive := slices.Contains(alive, m.ID); !known || gossipAlive != s.gossipAlive {
			s.gossipAlive = gossipAlive
			s.since = now
		}
		switch {
		case s.gossipAlive && !s.alive && now.Sub(s.since) >= stablePeriod<<max(0, min(s.flaps, maxFlapPenalty)-1):
			s.alive = true
		case !s.gossipAlive && s.alive && now.Sub(s.since) >= stablePeriod:
			s.alive = false
			s.flaps++
		}
		t.liveness[m.ID] = s
		stable[m.ID] = s.alive
	}
	return stable
}

// hasBeenInStateFor reports whether this leader has seen gossip report the member as alive, or as
// down, continuously for at least d.
func (t *reconcileState) hasBeenInStateFor(id string, alive bool, now time.Time, d time.Duration) bool {
	s, known := t.liveness[id]
	return known && s.gossipAlive == alive && now.Sub(s.since) >= d
}

// demotionForEvenCount returns a demotion if the number of voters has been even for timeout. Voters are added
// in pairs, so it prefers to demote the last promoted member, whose partner was never promoted.
func (t *reconcileState) demotionForEvenCount(voters []string, now time.Time, timeout time.Duration) (voterChange, bool) {
	if len(voters)%2 == 1 {
		t.evenSince = time.Time{}
		return voterChange{}, false
	}
	if t.evenSince.IsZero() {
		t.evenSince = now
	}
	if now.Sub(t.evenSince) < timeout {
		return voterChange{}, false
	}
	if slices.Contains(voters[1:], t.promoted) {
		return voterChange{t.promoted, false}, true
	}
	return voterChange{voters[len(voters)-1], false}, true
}

// reconcileLoop calls reconcileMembership periodically and on demand, while this node is the leader.
func (c *Catalog) reconcileLoop(ctx context.Context) {
	tick := time.NewTicker(c.cfg.Timing.Tick)
	defer tick.Stop()
	var t reconcileState
	ranking := &reachRanking{stablePeriod: c.cfg.Timing.Stable, self: c.cfg.ID}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-c.reconcileDue:
		}
		ranking.observeSlowMembers(c.slowMembers(), time.Now())
		if c.raft.State() != raft.Leader {
			c.reclaimer.removeOutdatedRecord()
			t = reconcileState{}
			continue
		}
		if term := c.raft.CurrentTerm(); t.term != term {
			t = reconcileState{
				term: term, liveness: make(map[string]memberLiveness), removedSince: make(map[string]time.Time),
				keepLeadUntil: time.Now().Add(minLeadPeriods * c.cfg.Timing.Stable), ranking: ranking,
			}
			ranking.beginTerm()
		}
		changed, err := c.reconcileMembership(ctx, &t)
		switch {
		case err != nil && ctx.Err() == nil: // the next tick retries
			c.log.Warn("could not change the voters; retrying", "error", err)
		case changed:
			backoff.Wake(c.barrierDue)   // announce the commit to the followers
			backoff.Wake(c.reconcileDue) // further changes may be needed
		}
	}
}

// reconcileMembership makes at most one change to the Raft configuration, the leadership or blob
// ownership.
func (c *Catalog) reconcileMembership(ctx context.Context, t *reconcileState) (changed bool, err error) {
	c.reconfigureMu.Lock()
	defer c.reconfigureMu.Unlock()
	if !c.isCaughtUpLeader() || c.resync.Load() != nil { // a resync shows the members from before it
		return false, nil
	}
	roster := c.state.Shown()
	if err := c.reclaimer.updateRecord(roster, t.term); err != nil {
		return false, err
	}
	members := slices.Clone(roster.Members)
	alive := c.writableMembers()
	voters, nonVoters := c.votersAndNonVoters()
	for _, m := range members {
		if slices.Contains(alive, m.ID) && !slices.Contains(voters, m.ID) && !slices.Contains(nonVoters, m.ID) {
			return true, c.changeRaftConfig(ctx, "add non-voter", m.ID, func() raft.Future {
				return c.raft.AddNonvoter(raft.ServerID(m.ID), raft.ServerAddress(m.ID), 0, enqueueTimeout)
			})
		}
	}
	slices.SortFunc(voters, func(a, b string) int { // sort this node, the leader, first
		return cmp.Or(cmp.Compare(btoi(b == c.cfg.ID), btoi(a == c.cfg.ID)), cmp.Compare(a, b))
	})
	if len(voters) == 0 || voters[0] != c.cfg.ID || len(members) == 0 { // a new mesh has a leader before it has members
		return false, nil
	}
	now := time.Now()
	if id := t.nextServerToRemove(members, nonVoters, now, c.cfg.Timing.Stable); id != "" {
		return true, c.removeRaftServer(ctx, id)
	}
	stableAlive := t.updateLiveness(members, alive, voters, now, c.cfg.Timing.Stable)
	stableAlive[c.cfg.ID] = true
	changed, err = c.reconcileVoters(ctx, t, members, voters, nonVoters, stableAlive)
	if changed || err != nil {
		return changed, err
	}
	return c.reconcileOwnership(ctx, t, members, now)
}

// isCaughtUpLeader reports whether this node is the leader and has applied all committed commands.
// Before that, it could undo membership changes made under an earlier leader.
func (c *Catalog) isCaughtUpLeader() bool {
	_, index, err := c.lastCommittedCommand()
	return err == nil && c.state.Applied() >= index
}

// PlanVotersWithout returns the voters that the leader would choose, best first, if the members with these IDs had left.
func (c *Catalog) PlanVotersWithout(ids []string) []string {
	staying := slices.DeleteFunc(slices.Clone(c.state.Members()), func(m Member) bool { return slices.Contains(ids, m.ID) })
	isAlive := map[string]bool{}
	for _, id := range c.cfg.Alive() {
		isAlive[id] = true
	}

	voters, _ := c.votersAndNonVoters()
	return pickVoters(c.state.Cluster(), staying, isAlive, without(voters, ids))
}

// reconcileVoters promotes or demotes one member, or transfers leadership if another voter should
// lead.
func (c *Catalog) reconcileVoters(ctx context.Context, t *reconcileState, members []Member, voters, nonVoters []string, stableAlive map[string]bool) (changed bool, err error) {
	now := time.Now()
	staying := c.demotions.excludeFrom(members, now)
	cluster := c.state.Cluster()
	picked := pickVoters(cluster, staying, stableAlive, voters)
	if len(picked) == 0 { // all members are being demoted, which is impossible
		return false, nil
	}
	isFit := func(id string) bool {
		return slices.Contains(picked, id) && t.hasBeenInStateFor(id, true, now, c.cfg.Timing.Stable)
	}
	mustLeave := !slices.Contains(picked, c.cfg.ID)
	t.ranking.observe(c.currentReachCounts(voters), now)
	better := t.ranking.chooseSuccessors(newVoterPlan(cluster, staying, voters).rankLiveVoters(staying, voters, isFit), leaderCandidates(cluster, staying, picked, voters, isFit), mustLeave, now)
	if len(better) > 0 && (mustLeave || now.After(t.keepLeadUntil)) {
		t.keepLeadUntil = now.Add(minLeadPeriods * c.cfg.Timing.Stable)
		return true, c.handOverOrAbandonLead(ctx, voters, better)
	}
	next, ok := t.demotionForEvenCount(voters, now, c.cfg.Timing.Pair)
	if !ok {
		next, ok = nextVoterChange(voters, picked, stableAlive, func(id string) bool {
			return slices.Contains(nonVoters, id) && c.isMemberCaughtUp(ctx, id, c.responseTimeout(id))
		})
	}
	switch {
	case !ok || (!next.promote && next.id == c.cfg.ID): // the leader is demoted only by its successor
		return false, nil
	case next.promote:
		if err := c.reclaimer.file.Remove(); err != nil { // first, because the new voter may outlive this node's metadata
			return false, err
		}
		t.promoted = next.id
		return true, c.changeRaftConfig(ctx, "promote to voter", next.id, func() raft.Future {
			return c.raft.AddVoter(raft.ServerID(next.id), raft.ServerAddress(next.id), 0, enqueueTimeout)
		})
	}
	candidates := []string{next.id}
	if len(without(picked, voters)) == 0 { // only demotions are left, so their order is free
		candidates = append(candidates, without(voters, slices.Concat(picked, []string{next.id, c.cfg.ID}))...)
	}
	return c.demoteFirstDispensable(ctx, candidates, voters)
}

// demoteFirstDispensable demotes the first of candidates without which a majority of voters responds. Gossip may show
// a voter as up that does not answer the leader, and such a voter must lose its vote before the others do.
func (c *Catalog) demoteFirstDispensable(ctx context.Context, candidates, voters []string) (changed bool, err error) {
	var errs []error
	for _, id := range candidates {
		if err := c.checkQuorumReachable(ctx, without(voters, []string{id})); err != nil {
			errs = append(errs, fmt.Errorf("demote to non-voter (member %s): %w", id, err))
			continue
		}
		return true, c.changeRaftConfig(ctx, "demote to non-voter", id, func() raft.Future {
			return c.raft.DemoteVoter(raft.ServerID(id), 0, enqueueTimeout)
		})
	}
	return false, errors.Join(errs...)
}

// rankLiveVoters returns the live voters, the best leaders first.
func (e voterPlan) rankLiveVoters(members []Member, voters []string, isAlive func(id string) bool) (ids []string) {
	live := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !slices.Contains(voters, m.ID) || !isAlive(m.ID) })
	slices.SortStableFunc(live, func(a, b Member) int { return cmp.Compare(e.leadRank(a), e.leadRank(b)) })
	for _, m := range live {
		ids = append(ids, m.ID)
	}
	return ids
}

// leaderCandidates returns the live, picked voters that should take over from the current leader, voters[0],
// best first. If the leader is not picked, all of them qualify. Otherwise only voters with a better leadRank
// than the leader do.
func leaderCandidates(cluster Cluster, members []Member, picked, voters []string, isAlive func(id string) bool) []string {
	e := newVoterPlan(cluster, members, voters)
	candidates := slices.DeleteFunc(e.rankLiveVoters(members, voters, isAlive), func(id string) bool {
		return id == voters[0] || !slices.Contains(picked, id)
	})
	if !slices.Contains(picked, voters[0]) {
		return candidates
	}
	rank := func(id string) int { // picked lists only members
		return e.leadRank(members[slices.IndexFunc(members, func(m Member) bool { return m.ID == id })])
	}
	return slices.DeleteFunc(candidates, func(id string) bool { return rank(id) >= rank(voters[0]) })
}

// checkQuorumReachable returns nil if a majority of the given voters responds now. A configuration
// change takes effect immediately, so without a majority of the new voters it could be neither
// committed nor undone.
func (c *Catalog) checkQuorumReachable(ctx context.Context, voters []string) error {
	ctx, cancel := context.WithTimeout(ctx, c.responseTimeout(voters...))
	defer cancel()
	return c.confirmTermWithQuorum(ctx, c.raft.CurrentTerm(), voters)
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

// changeRaftConfig logs a configuration change or leadership transfer for member id, runs call, and
// waits for the result.
func (c *Catalog) changeRaftConfig(ctx context.Context, what, id string, call func() raft.Future) error {
	c.log.Info(what, "member", id)
	if err := c.awaitFuture(ctx, call); err != nil {
		return fmt.Errorf("%s (member %s): %w", what, id, err)
	}
	return nil
}

// isMemberCaughtUp reports whether member id confirms in time that it has applied all committed
// commands. The mesh depends on a new voter or leader immediately, so it must not lag.
func (c *Catalog) isMemberCaughtUp(ctx context.Context, id string, within time.Duration) bool {
	_, index, err := c.lastCommittedCommand()
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	return c.HasApplied(ctx, id, index)
}
