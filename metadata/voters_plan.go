package metadata

import (
	"cmp"
	"maps"
	"slices"
)

// This file chooses the voters. They belong in the zone with the most nodes that store blobs, so
// that small sites neither slow the mesh down nor stop it when they are unreachable. Voters are
// spread over zones only if no zone is the largest, or three or more are of similar size; the mesh
// then survives the loss of any zone.

// targetVoterCount returns the number of voters for n members. It is odd, because an even number
// tolerates no more failures than the odd number below it.
func targetVoterCount(n int) int {
	switch {
	case n < 3:
		return 1
	case n < 7:
		return 3
	default:
		return 5
	}
}

// voterPlan says how many voters the mesh should have, and in which zones. It ignores liveness, so a
// restarting node does not move votes between zones.
type voterPlan struct {
	members        []Member        // members that are eligible to vote
	hasWeights     bool            // at least one eligible member has a weight
	preferredZones map[string]bool // zones that should hold the voters and the leader
	totalVoters    int             // always odd
	maxPerZone     int             // voter limit per zone, exceeded only if other zones lack members
}

// newVoterPlan decides how to distribute the voters across zones. voters lists the current ones,
// with the leader first. Larger zones are preferred, and ties go to the zone with more voters.
func newVoterPlan(members []Member, voters []string) voterPlan {
	e := voterPlan{members: slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.NoVote })}
	if len(e.members) == 0 { // all members have NoVote, but the mesh needs a voter
		e.members = members
	}
	e.hasWeights = slices.ContainsFunc(e.members, func(m Member) bool { return m.Weight > 0 })
	size, votes, leader := make(map[string]int), make(map[string]int), ""
	for _, m := range e.members {
		if !e.isLastResort(m) {
			size[m.Zone]++
		}
		switch i := slices.Index(voters, m.ID); {
		case i == 0:
			leader = m.Zone
			fallthrough
		case i > 0:
			votes[m.Zone]++
		}
	}
	zones := slices.SortedFunc(maps.Keys(size), func(a, b string) int { // most preferred zone first
		return cmp.Or(cmp.Compare(size[b], size[a]), cmp.Compare(votes[b], votes[a]), btoi(b == leader)-btoi(a == leader), cmp.Compare(a, b))
	})
	return e.allocateVotes(zones, size)
}

// allocateVotes returns e with the preferred zones and the voter counts set. zones is sorted by
// preference, and size counts their members.
func (e voterPlan) allocateVotes(zones []string, size map[string]int) voterPlan {
	if len(zones) == 0 { // the mesh has no members yet
		return e
	}
	large := slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return 2*size[z] <= size[zones[0]] })
	spread := len(large) > 2 || len(zones) > 2 && size[zones[0]] == size[zones[1]]
	if !spread {
		large = zones[:1]
	}
	e.preferredZones = make(map[string]bool)
	inMain, all := 0, 0
	for _, z := range zones {
		all += size[z]
		if slices.Contains(large, z) {
			e.preferredZones[z] = true
			inMain += size[z]
		}
	}
	// The last bound keeps members without weight a minority of the voters, even in a mesh with few
	// other members.
	e.totalVoters = min(targetVoterCount(len(e.members)), max(3, targetVoterCount(inMain)), 2*all-1)
	e.maxPerZone = e.totalVoters
	if spread {
		e.maxPerZone = max(1, e.totalVoters/2)
	}
	return e
}

// isLastResort reports whether m votes only when there are too few members with a weight.
func (e voterPlan) isLastResort(m Member) bool { return e.hasWeights && m.Weight == 0 }

// pickVoters returns the desired voters, an odd number, given the current voters with the leader
// first. Among equal candidates it prefers the leader, then current voters. A voter that is down
// keeps its vote if no live member can replace it.
func pickVoters(members []Member, alive map[string]bool, voters []string) []string {
	e := newVoterPlan(members, voters)
	var picked []string
	zones := make(map[string]int)
	take := func(usable func(Member) bool) bool {
		best := -1
		for i, m := range e.members {
			if slices.Contains(picked, m.ID) || !usable(m) {
				continue
			}
			if best < 0 || e.isBetterVoter(m, e.members[best], zones, voters) {
				best = i
			}
		}
		if best >= 0 {
			picked = append(picked, e.members[best].ID)
			zones[e.members[best].Zone]++
		}
		return best >= 0
	}
	for len(picked) < e.totalVoters {
		if !take(func(m Member) bool { return alive[m.ID] }) && !take(func(m Member) bool { return slices.Contains(voters, m.ID) }) {
			break
		}
	}
	if len(picked)%2 == 0 && len(picked) > 0 {
		picked = picked[:len(picked)-1]
	}
	return picked
}

// isBetterVoter reports whether a should be picked before b, given the voters already picked in each
// zone.
func (e voterPlan) isBetterVoter(a, b Member, votesPerZone map[string]int, voters []string) bool {
	for _, worse := range []func(Member) bool{
		e.isLastResort,
		func(m Member) bool { return votesPerZone[m.Zone] >= e.maxPerZone },
		func(m Member) bool { return !e.preferredZones[m.Zone] },
	} {
		if x, y := worse(a), worse(b); x != y {
			return y
		}
	}
	rank := func(m Member) int { // 0 for the leader, 1 for other voters, 2 for non-voters
		if i := slices.Index(voters, m.ID); i >= 0 {
			return min(i, 1)
		}
		return 2
	}
	return cmp.Or(cmp.Compare(votesPerZone[a.Zone], votesPerZone[b.Zone]), cmp.Compare(rank(a), rank(b)), cmp.Compare(a.ID, b.ID)) < 0
}
