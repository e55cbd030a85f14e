package metadata

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file moves leadership to the voter that the most members reach. A member needs both directions
// of its link to the leader: the log comes over one, and proposals go over the other. Among voters
// of equal reach, a slow leader gives way. Both outrank the voter plan's preference for zones, but never
// override who is picked as a voter.

const (
	// reachHoldPeriods is how long a voter must have had more reach before it gets leadership, in
	// multiples of Timing.Stable. The voters need this time to probe a link that another has reported.
	// A leader must have been slow for as long.
	reachHoldPeriods = 4
	// reachReturnPeriods is how long a voter that had less reach, or was slow, must have been healthy
	// before a preference for its zone counts again, in the same unit. It doubles with each further
	// outage, up to maxFlapPenalty times.
	reachReturnPeriods = 30
)

// reachRanking orders voters by reach and speed, and paces the transfers that result. Unlike reconcileState it
// outlives a term, so that a link that fails again and again stops moving leadership.
type reachRanking struct {
	stablePeriod time.Duration
	self         string
	reach        map[string]int // result of the last countReachableMembers
	history      map[string]reachHistory
	slow         []string                 // members that are slow now
	slowness     map[string]outageHistory // of the members that were slow lately, whoever led
}

// reachHistory compares one voter's reach with that of this node, while this node led.
type reachHistory struct {
	betterSince time.Time     // zero unless more members reach the voter
	worse       outageHistory // when fewer members reached it
}

// outageHistory records the periods in which a member was unfit to lead.
type outageHistory struct {
	since  time.Time // start of the current outage; zero if there is none
	lastAt time.Time // when an outage was last observed
	count  int
}

// countReachableMembers returns, for each voter, the number of live members with a working link to it in both
// directions. The count is 0 if those members include no quorum of voters.
func countReachableMembers(alive, voters []string, isBroken func(from, to string) bool) map[string]int {
	reach := make(map[string]int, len(voters))
	for _, v := range voters {
		members, votes := 0, 0
		for _, id := range alive {
			if !isBroken(id, v) && !isBroken(v, id) {
				members++
				votes += btoi(slices.Contains(voters, id))
			}
		}
		if votes <= len(voters)/2 {
			members = 0
		}
		reach[v] = members
	}
	return reach
}

// currentReachCounts returns, for each voter, the number of live members that can now reach it in both
// directions, or 0 if they include no quorum. It returns nil if Config.IsLinkBroken is not set.
func (c *Catalog) currentReachCounts(voters []string) map[string]int {
	if c.cfg.IsLinkBroken == nil {
		return nil
	}
	return countReachableMembers(c.cfg.Alive(), voters, c.cfg.IsLinkBroken)
}

func (c *Catalog) slowMembers() []string {
	if c.cfg.SlowMembers == nil {
		return nil
	}
	return c.cfg.SlowMembers()
}

// sortByReachAndSpeed returns the voters with the most reach first, the slow ones last among equals, and
// otherwise in their given order.
func sortByReachAndSpeed(voters []string, reach map[string]int, slow []string) []string {
	return slices.SortedStableFunc(slices.Values(voters), func(a, b string) int {
		return cmp.Or(cmp.Compare(reach[b], reach[a]), btoi(slices.Contains(slow, a))-btoi(slices.Contains(slow, b)))
	})
}

// beginTerm forgets since when each voter has reached more members than this node, because nothing was
// observed while another node was the leader.
func (r *reachRanking) beginTerm() {
	for id, h := range r.history {
		h.betterSince = time.Time{}
		r.history[id] = h
	}
}

// observe records how many members each voter reaches now, and tracks when that is more or fewer than this
// node reaches.
func (r *reachRanking) observe(reach map[string]int, now time.Time) {
	history := make(map[string]reachHistory, len(reach))
	for id, count := range reach {
		h := r.history[id]
		if count <= reach[r.self] {
			h.betterSince = time.Time{}
		} else if h.betterSince.IsZero() {
			h.betterSince = now
		}
		h.worse = r.updateOutages(h.worse, count < reach[r.self], now)
		history[id] = h
	}
	r.reach = reach
	r.history = history
}

// observeSlowMembers records which members are slow now. Followers call it too: if leading itself makes a
// node slow, each new leader must know that its predecessors were.
func (r *reachRanking) observeSlowMembers(slow []string, now time.Time) {
	slowness := make(map[string]outageHistory, len(r.slowness))
	for _, id := range slices.AppendSeq(slices.Clone(slow), maps.Keys(r.slowness)) {
		if h := r.updateOutages(r.slowness[id], slices.Contains(slow, id), now); h.count > 0 {
			slowness[id] = h
		}
	}
	r.slow = slow
	r.slowness = slowness
}

// updateOutages returns h after one more observation. It forgets outages that were long ago.
func (r *reachRanking) updateOutages(h outageHistory, isOut bool, now time.Time) outageHistory {
	if now.Sub(h.lastAt) > 2*r.returnDelay(maxFlapPenalty+1) {
		h = outageHistory{}
	}
	switch {
	case !isOut:
		h.since = time.Time{}
	case h.since.IsZero():
		h = outageHistory{since: now, lastAt: now, count: h.count + 1}
	default:
		h.lastAt = now
	}
	return h
}

// isOnProbation reports whether a voter has no quorum, or has lately had less reach or been slow.
func (r *reachRanking) isOnProbation(id string, now time.Time) bool {
	isRecent := func(h outageHistory) bool { return h.count > 0 && now.Sub(h.lastAt) < r.returnDelay(h.count) }
	count, isKnown := r.reach[id]
	return (isKnown && count == 0) || isRecent(r.history[id].worse) || isRecent(r.slowness[id])
}

// returnDelay returns how long a voter must be as good as the leader after so many outages.
func (r *reachRanking) returnDelay(outages int) time.Duration {
	return reachReturnPeriods * r.stablePeriod << min(max(outages-1, 0), maxFlapPenalty)
}

// chooseSuccessors returns the voters that should take over leadership from this node, best first. eligible
// lists the live, picked voters in order of preference. planned is the subset to which the voter plan would
// transfer leadership. mustLeave means that this node is not picked as a voter.
func (r *reachRanking) chooseSuccessors(eligible, planned []string, mustLeave bool, now time.Time) []string {
	if mustLeave {
		return sortByReachAndSpeed(planned, r.reach, r.slow)
	}
	keep := func(ids []string, isKept func(id string) bool) []string {
		return sortByReachAndSpeed(slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !isKept(id) }), r.reach, r.slow)
	}
	hasHeld := func(since time.Time) bool {
		return !since.IsZero() && now.Sub(since) >= reachHoldPeriods*r.stablePeriod
	}
	if better := keep(eligible, func(id string) bool { return hasHeld(r.history[id].betterSince) }); len(better) > 0 {
		return better
	}
	isSlow := hasHeld(r.slowness[r.self].since)
	return keep(eligible, func(id string) bool {
		return !r.isOnProbation(id, now) && (slices.Contains(planned, id) || isSlow)
	})
}

// handOverOrAbandonLead transfers leadership to one of successors, which are sorted by reach. A transfer needs new connections,
// while Raft's old ones may still carry heartbeats, as at a node without file descriptors. So if the transfer fails, and only the
// successor reaches a quorum that can vote, this node suspends its transport until its lease ends, and the others elect a leader.
func (c *Catalog) handOverOrAbandonLead(ctx context.Context, voters, successors []string) error {
	err := c.transferLeadership(ctx, successors)
	if err == nil || c.cfg.IsLinkBroken == nil {
		return err
	}
	reach := countReachableMembers(c.writableMembers(), voters, c.cfg.IsLinkBroken)
	if reach[c.cfg.ID] == 0 && reach[successors[0]] > 0 {
		c.log.Warn("this node gives up the lead, because new connections to most voters fail")
		c.abandonedAt.Store(new(time.Now()))
	}
	return err
}

// abandonedRounds is the time for which a node does not campaign after it has given up the lead, in multiples of Timing.Election.
// It outlasts the head start of a preferred zone. It must end, because the others may be unable to elect a leader.
const abandonedRounds = 8

func (c *Catalog) hasJustAbandonedLead() bool {
	at := c.abandonedAt.Load()
	return at != nil && time.Since(*at) < abandonedRounds*c.cfg.Timing.Election
}

// isAbandoningLead reports whether this node has given up the lead, and Raft has not yet stepped down.
func (c *Catalog) isAbandoningLead() bool {
	return c.hasJustAbandonedLead() && c.raft.State() == raft.Leader
}
