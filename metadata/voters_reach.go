package metadata

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// This file moves leadership to the voter that the most members reach. A member needs both directions
// of its link to the leader: the log comes over one, and proposals go over the other. Reach outranks
// the voter plan's preference for zones, but never overrides who is picked as a voter.

const (
	// reachHoldPeriods is how long a voter must have had more reach before it gets leadership, in
	// multiples of Timing.Stable. The voters need this time to probe a link that another has reported.
	reachHoldPeriods = 4
	// reachReturnPeriods is how long a voter that had less reach must have been as good as the leader
	// before a preference for its zone counts again, in the same unit. It doubles with each further
	// outage, up to maxFlapPenalty times.
	reachReturnPeriods = 30
)

// reachRanking orders voters by reach, and paces the transfers that result. Unlike reconcileState it
// outlives a term, so that a link that fails again and again stops moving leadership.
type reachRanking struct {
	stablePeriod time.Duration
	self         string
	reach        map[string]int // result of the last countReachableMembers
	history      map[string]reachHistory
}

// reachHistory compares one voter's reach with that of this node, while this node led.
type reachHistory struct {
	betterSince time.Time // zero unless more members reach the voter
	isWorse     bool      // fewer members reach it
	worseAt     time.Time // when isWorse was last true
	outages     int       // number of times isWorse turned true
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

// sortByReach returns the voters with the most reach first, and otherwise in their given order.
func sortByReach(voters []string, reach map[string]int) []string {
	return slices.SortedStableFunc(slices.Values(voters), func(a, b string) int { return cmp.Compare(reach[b], reach[a]) })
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
		isWorse := count < reach[r.self]
		if isWorse && !h.isWorse {
			if now.Sub(h.worseAt) > 2*r.returnDelay(maxFlapPenalty+1) { // the earlier outages were long ago
				h.outages = 0
			}
			h.outages++
		}
		if h.isWorse = isWorse; isWorse {
			h.worseAt = now
		}
		history[id] = h
	}
	r.reach, r.history = reach, history
}

// returnDelay returns how long a voter must be as good as the leader after so many outages.
func (r *reachRanking) returnDelay(outages int) time.Duration {
	return reachReturnPeriods * r.stablePeriod << min(max(outages-1, 0), maxFlapPenalty)
}

// chooseSuccessors returns the voters that should take over leadership from this node, best first. eligible
// lists the live, picked voters in order of preference. planned is the subset to which the voter plan would
// transfer leadership. mustLeave means that this node is not picked as a voter.
func (r *reachRanking) chooseSuccessors(members []Member, eligible, planned []string, mustLeave bool, now time.Time) []string {
	if mustLeave {
		return sortByReach(planned, r.reach)
	}
	better := slices.DeleteFunc(slices.Clone(eligible), func(id string) bool {
		since := r.history[id].betterSince
		// An older version would hand leadership straight back to the preferred zone.
		isOlder := slices.ContainsFunc(members, func(m Member) bool { return m.ID == id && m.Level < state.LevelZones })
		return isOlder || since.IsZero() || now.Sub(since) < reachHoldPeriods*r.stablePeriod
	})
	if len(better) > 0 {
		return sortByReach(better, r.reach)
	}
	return sortByReach(slices.DeleteFunc(slices.Clone(planned), func(id string) bool {
		h := r.history[id]
		count, isKnown := r.reach[id]
		return isKnown && count == 0 || h.outages > 0 && now.Sub(h.worseAt) < r.returnDelay(h.outages)
	}), r.reach)
}
