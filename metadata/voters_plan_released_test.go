package metadata

import (
	"cmp"
	"maps"
	"slices"
)

// releasedPlan is the voter plan of feature level 6. TestDefaultPlanIsUnchanged compares today's plan
// with it, because an upgrade must not move votes.
type releasedPlan struct {
	members                 []Member
	hasWeights              bool
	preferredZones          map[string]bool
	totalVoters, maxPerZone int
}

func newReleasedPlan(members []Member, voters []string) releasedPlan {
	e := releasedPlan{members: slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.NoVote })}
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

func (e releasedPlan) allocateVotes(zones []string, size map[string]int) releasedPlan {
	if len(zones) == 0 { // the mesh has no members yet
		return e
	}
	large := slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return 2*size[z] <= size[zones[0]] })
	spread := len(large) > 2 || (len(zones) > 2 && size[zones[0]] == size[zones[1]])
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

func (e releasedPlan) isLastResort(m Member) bool { return e.hasWeights && m.Weight == 0 }

func pickReleasedVoters(members []Member, alive map[string]bool, voters []string) []string {
	e := newReleasedPlan(members, voters)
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

func (e releasedPlan) isBetterVoter(a, b Member, votesPerZone map[string]int, voters []string) bool {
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
