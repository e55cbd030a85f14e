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
//
// Three settings change that. With Cluster.SurviveZone, voters are spread whenever three zones may
// vote. Cluster.MainZone takes the place of the largest zone. Members that share a failure domain
// count as one node, and get a second vote only if no other member can take it.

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
	mainZone       string          // Cluster.MainZone, or "" if no member of that zone can lead
	largeZones     map[string]bool // zones that should hold the voters, after mainZone
	preferredZones map[string]bool // zones that should hold the leader
	totalVoters    int             // always odd
	maxPerZone     int             // voter limit per zone, exceeded only if other zones lack members
	survivesZone   bool            // the goal asks for spread voters, so maxPerZone outranks weights
}

// newVoterPlan decides how to distribute the voters across zones. voters lists the current ones,
// with the leader first. Larger zones are preferred, and ties go to the zone with more voters.
func newVoterPlan(cluster Cluster, members []Member, voters []string) voterPlan {
	e := voterPlan{members: slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.NoVote })}
	if len(e.members) == 0 { // all members have NoVote, but the mesh needs a voter
		e.members = members
	}
	e.hasWeights = slices.ContainsFunc(e.members, func(m Member) bool { return m.Weight > 0 })
	size := make(map[string]int)
	votes := make(map[string]int)
	leader := ""
	weighted := slices.DeleteFunc(slices.Clone(e.members), e.isLastResort)
	for i, m := range weighted {
		if m.Domain == "" || !slices.ContainsFunc(weighted[:i], m.SharesDomain) {
			size[m.Zone]++
		}
	}
	for _, m := range e.members {
		switch i := slices.Index(voters, m.ID); {
		case i == 0:
			leader = m.Zone
			fallthrough
		case i > 0:
			votes[m.Zone]++
		}
	}
	zones := slices.SortedFunc(maps.Keys(size), func(a, b string) int { // most preferred zone first
		return cmp.Or(
			cmp.Compare(size[b], size[a]),
			cmp.Compare(votes[b], votes[a]),
			cmp.Compare(btoi(b == leader), btoi(a == leader)),
			cmp.Compare(a, b),
		)
	})
	e = e.allocateVotes(zones, size, len(weighted))
	if cluster.SurviveZone && countZones(members, hasWeight) >= 2 && countZones(e.members, nil) >= 3 {
		e = e.spreadOverZones(size)
	}
	e.preferredZones = e.largeZones
	if size[cluster.MainZone] > 0 && cluster.MainZone != "" {
		e.mainZone = cluster.MainZone
		e.preferredZones = map[string]bool{cluster.MainZone: true}
	}
	return e
}

// allocateVotes returns e with the large zones and the voter counts set. zones is sorted by
// preference, and size counts their failure domains. weighted is the number of members that are not
// a last resort.
func (e voterPlan) allocateVotes(zones []string, size map[string]int, weighted int) voterPlan {
	if len(zones) == 0 { // the mesh has no members yet
		return e
	}
	large := slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return 2*size[z] <= size[zones[0]] })
	spread := len(large) > 2 || (len(zones) > 2 && size[zones[0]] == size[zones[1]])
	if !spread {
		large = zones[:1]
	}
	e.largeZones = make(map[string]bool)
	inLarge := 0
	for _, z := range large {
		e.largeZones[z] = true
		inLarge += size[z]
	}
	limitByMembers := targetVoterCount(len(e.members))
	limitByLargeZones := max(3, targetVoterCount(inLarge))
	limitByWeights := 2*weighted - 1 // keeps members without weight a minority of the voters
	e.totalVoters = min(limitByMembers, limitByLargeZones, limitByWeights)
	e.maxPerZone = e.totalVoters
	if spread {
		e.maxPerZone = max(1, e.totalVoters/2)
	}
	return e
}

// spreadOverZones returns e with voter counts under which no single zone holds a quorum. It plans five voters
// if they fit with at most two failure domains per zone, and otherwise three. At least three zones must be
// eligible. If only two of them have members with weight, one member of another zone votes as the witness.
func (e voterPlan) spreadOverZones(size map[string]int) voterPlan {
	seats := 0
	if len(size) < 3 {
		seats++ // the witness
	}
	largest := 0
	for _, domains := range size {
		seats += min(2, domains)
		largest = max(largest, domains)
	}
	e.largeZones = make(map[string]bool)
	for zone, domains := range size {
		e.largeZones[zone] = 2*domains > largest
	}
	e.survivesZone = true
	e.totalVoters = 3
	e.maxPerZone = 1
	if seats >= 5 {
		e.totalVoters = 5
		e.maxPerZone = 2
	}
	return e
}

func hasWeight(m Member) bool { return m.Weight > 0 }

// countZones returns the number of zones with a member that matches. A nil match counts all zones.
func countZones(members []Member, match func(Member) bool) int {
	zones := make(map[string]bool)
	for _, m := range members {
		if match == nil || match(m) {
			zones[m.Zone] = true
		}
	}
	return len(zones)
}

// isLastResort reports whether m votes only when there are too few members with a weight.
func (e voterPlan) isLastResort(m Member) bool { return e.hasWeights && m.Weight == 0 }

// leadRank returns how suitable m is as the leader; the voter with the lowest rank should lead. A witness
// ranks last, because it is usually a small machine far from the clients.
func (e voterPlan) leadRank(m Member) int {
	switch {
	case e.survivesZone && e.isLastResort(m):
		return 2
	case e.preferredZones[m.Zone]:
		return 0
	}
	return 1
}

// pickVoters returns the desired voters, an odd number, given the current voters with the leader
// first. Among equal candidates it prefers the leader, then current voters. A voter that is down
// keeps its vote if no live member can replace it.
func pickVoters(cluster Cluster, members []Member, alive map[string]bool, voters []string) []string {
	e := newVoterPlan(cluster, members, voters)
	picked := e.pick(alive, voters)
	if e.survivesZone && !quorumSurvivesAnyZone(picked, alive) { // with members down, three voters may still survive a zone where five do not
		e.totalVoters = 3
		e.maxPerZone = 1
		if fewer := e.pick(alive, voters); quorumSurvivesAnyZone(fewer, alive) {
			picked = fewer
		}
	}
	ids := make([]string, len(picked))
	for i, m := range picked {
		ids[i] = m.ID
	}
	return ids
}

// pick returns an odd number of members, at most e.totalVoters, the best voter first.
func (e voterPlan) pick(alive map[string]bool, voters []string) (picked []Member) {
	take := func(usable func(Member) bool) bool {
		best := -1
		for i, m := range e.members {
			if isMember(picked, m.ID) || !usable(m) {
				continue
			}
			if best < 0 || e.isBetterVoter(m, e.members[best], picked, voters) {
				best = i
			}
		}
		if best >= 0 {
			picked = append(picked, e.members[best])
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

// quorumSurvivesAnyZone reports whether the live voters outside each zone are a majority of voters.
func quorumSurvivesAnyZone(voters []Member, alive map[string]bool) bool {
	return !slices.ContainsFunc(voters, func(lost Member) bool {
		return 2*countMembers(voters, func(m Member) bool { return alive[m.ID] && m.Zone != lost.Zone }) <= len(voters)
	})
}

func countMembers(members []Member, match func(Member) bool) (n int) {
	for _, m := range members {
		n += btoi(match(m))
	}
	return n
}

// isBetterVoter reports whether a should be picked before b, given the members already picked.
func (e voterPlan) isBetterVoter(a, b Member, picked []Member, voters []string) bool {
	x := e.voterCosts(a, picked, voters)
	y := e.voterCosts(b, picked, voters)
	return cmp.Or(slices.Compare(x[:], y[:]), cmp.Compare(a.ID, b.ID)) < 0
}

// voterCosts returns the penalties for making m the next voter, the most important first.
func (e voterPlan) voterCosts(m Member, picked []Member, voters []string) [9]int {
	votesIn := func(zone string) int { return countMembers(picked, func(p Member) bool { return p.Zone == zone }) }
	isZoneFull := votesIn(m.Zone) >= e.maxPerZone
	isOutsideMain := e.mainZone != "" && m.Zone != e.mainZone
	// The main zone gets the leader and, unless voters are spread, a quorum, even on one machine:
	// the operator may be about to stop the other zone.
	isSpread := e.maxPerZone != e.totalVoters
	mainLacksQuorum := 2*votesIn(e.mainZone) < e.totalVoters
	mainNeedsVote := votesIn(e.mainZone) == 0 || (!isSpread && mainLacksQuorum)
	incumbency := 2 // 0 for the leader, 1 for other voters, 2 for non-voters
	if i := slices.Index(voters, m.ID); i >= 0 {
		incumbency = min(i, 1)
	}
	return [...]int{
		btoi(isZoneFull && e.survivesZone),
		btoi(e.isLastResort(m)),
		btoi(isZoneFull),
		btoi(isOutsideMain && mainNeedsVote),
		countMembers(picked, m.SharesDomain),
		btoi(isOutsideMain),
		btoi(!e.largeZones[m.Zone]),
		votesIn(m.Zone),
		incumbency,
	}
}

// VotesInPlace reports whether the voters and the leader are where the mesh's settings want them, as
// far as the members that are up allow. It is false while no leader is known.
func (c *Catalog) VotesInPlace() bool {
	leader := c.leader()
	voters, _ := c.votersAndNonVoters()
	if !slices.Contains(voters, leader) {
		return false
	}
	voters = slices.Insert(without(voters, []string{leader}), 0, leader)
	alive := map[string]bool{leader: true}
	for _, id := range c.cfg.Alive() {
		alive[id] = true
	}
	cluster := c.state.Cluster()
	members := c.state.Members()
	picked := pickVoters(cluster, members, alive, voters)
	return len(picked) == len(voters) && len(without(picked, voters)) == 0 &&
		len(leaderCandidates(cluster, members, picked, voters, func(id string) bool { return alive[id] })) == 0
}
