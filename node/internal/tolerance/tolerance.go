package tolerance

import (
	"cmp"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Result tells which losses pushes survive. The lists of needed nodes and failure domains are the
// complements of those in Survives. All are empty if pushes do not work now.
type Result struct {
	Survives                   admin.Survival
	NeededNodes, NeededDomains []string

	LacksOwners bool // too few owners are up to confirm a push now
}

// model is the mesh before a further loss.
type model struct {
	ring     *ring.Ring
	up       []admin.MemberStatus
	quorum   int
	unlinked map[string][]admin.MemberStatus // by ID of a voter that is up: the members that cannot use it as leader
}

// loss reports whether a member is among those that are lost.
type loss func(admin.MemberStatus) bool

// Assess returns the losses that pushes survive. isBroken reports whether one member cannot connect to
// another. Without a leader, nothing is promised.
func Assess(members []admin.MemberStatus, r *ring.Ring, isBroken func(from, to string) bool) (result Result) {
	m := newModel(members, r, isBroken)
	result.LacksOwners = !m.hasOwnersAfter(func(admin.MemberStatus) bool { return false })
	if result.LacksOwners || !slices.ContainsFunc(m.up, func(o admin.MemberStatus) bool { return o.Role == "leader" }) {
		return result
	}
	result.Survives.Nodes, result.NeededNodes = m.simulateGroupLosses(func(o admin.MemberStatus) string { return o.Name })
	var neededZones []string
	result.Survives.Zones, neededZones = m.simulateGroupLosses(func(o admin.MemberStatus) string { return o.Zone })
	result.Survives.Domains, result.NeededDomains = m.simulateGroupLosses(func(o admin.MemberStatus) string {
		if o.FailureDomain == "" {
			return ""
		}
		return o.Zone + "/" + o.FailureDomain
	})
	// A zone that is down already can be lost at no further cost.
	for _, o := range members {
		isListed := slices.Contains(result.Survives.Zones, o.Zone) || slices.Contains(neededZones, o.Zone)
		if !isListed && m.survives(func(admin.MemberStatus) bool { return false }) {
			result.Survives.Zones = append(result.Survives.Zones, o.Zone)
		}
	}
	slices.Sort(result.Survives.Zones)
	if len(result.NeededNodes) == 0 {
		result.Survives.AnyNodes = 1
		for m.survivesAny(result.Survives.AnyNodes + 1) {
			result.Survives.AnyNodes++
		}
	}
	return result
}

func newModel(members []admin.MemberStatus, r *ring.Ring, isBroken func(from, to string) bool) model {
	m := model{ring: r, unlinked: map[string][]admin.MemberStatus{}}
	m.up = slices.DeleteFunc(slices.Clone(members), func(o admin.MemberStatus) bool { return o.State != "up" })
	voters := 0
	for _, v := range members {
		if !isVoter(v) {
			continue
		}
		voters++
		for _, o := range m.up {
			if v.State == "up" && (o.Behind || isBroken(o.ID, v.ID) || isBroken(v.ID, o.ID)) {
				m.unlinked[v.ID] = append(m.unlinked[v.ID], o)
			}
		}
	}
	m.quorum = voters/2 + 1
	return m
}

func isVoter(m admin.MemberStatus) bool { return m.Role == "leader" || m.Role == "voter" }

// simulateGroupLosses simulates the loss of each group of live members, and returns the groups whose loss
// pushes survive and the groups that pushes need. groupOf returns a member's group, or "" if it has none.
func (m model) simulateGroupLosses(groupOf func(admin.MemberStatus) string) (survived, needed []string) {
	var groups []string
	for _, o := range m.up {
		groups = append(groups, groupOf(o))
	}
	slices.Sort(groups)
	for _, group := range slices.Compact(groups) {
		switch {
		case group == "":
		case m.survives(func(o admin.MemberStatus) bool { return groupOf(o) == group }):
			survived = append(survived, group)
		default:
			needed = append(needed, group)
		}
	}
	return survived, needed
}

// survives reports whether all remaining members still accept pushes after the loss. This requires a quorum,
// and a voter with links to all remaining members, which can lead and relay their copies.
func (m model) survives(isLost loss) bool {
	voters, hasLeader := 0, false
	for _, v := range m.up {
		if isVoter(v) && !isLost(v) {
			voters++
			hasLeader = hasLeader || !slices.ContainsFunc(m.unlinked[v.ID], func(o admin.MemberStatus) bool { return !isLost(o) })
		}
	}
	return voters >= m.quorum && hasLeader && m.hasOwnersAfter(isLost)
}

// hasOwnersAfter reports whether a push can get its copies after the loss. A push through an owner is
// the worst case, because any other node adds its own copy to those of the owners.
func (m model) hasOwnersAfter(isLost loss) bool {
	remains := make(map[string]bool, len(m.up))
	for _, o := range m.up {
		remains[o.ID] = !isLost(o)
	}
	for _, n := range m.ring.Nodes() {
		if n.Weight > 0 && remains[n.ID] {
			return m.ring.CanConfirmPush(n, func(o ring.Node) bool { return remains[o.ID] })
		}
	}
	return false
}

// survivesAny reports whether pushes survive the loss of any count members. It simulates the three worst
// cases: losing voters, losing owners, and losing the holders of copies in the zones that have the fewest. If
// a link is broken it returns false, because these cases no longer cover all outcomes.
func (m model) survivesAny(count int) bool {
	if len(m.unlinked) > 0 {
		return false
	}
	var voters, owners, holders []admin.MemberStatus
	holdersInZone := map[string]int{}
	for _, o := range m.up {
		n, _ := m.ring.Node(o.ID)
		if isVoter(o) {
			voters = append(voters, o)
		}
		if n.Weight > 0 {
			owners = append(owners, o)
		}
		if n.Weight > 0 || n.IsWitness {
			holders = append(holders, o)
			holdersInZone[o.Zone]++
		}
	}
	slices.SortFunc(holders, func(a, b admin.MemberStatus) int {
		return cmp.Or(cmp.Compare(holdersInZone[a.Zone], holdersInZone[b.Zone]), cmp.Compare(a.Zone, b.Zone))
	})
	for _, group := range [][]admin.MemberStatus{voters, owners, holders} {
		lost := group[:min(count, len(group))]
		if !m.survives(func(o admin.MemberStatus) bool {
			return slices.ContainsFunc(lost, func(l admin.MemberStatus) bool { return l.ID == o.ID })
		}) {
			return false
		}
	}
	return true
}
