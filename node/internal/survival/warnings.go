package survival

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// GoalWarnings says why the mesh does not meet the goal "survive zone" for new pushes. It returns nil
// if it does, or if that is not the goal. It reads s.Cluster, s.Leader, s.Members and s.Votes.
func GoalWarnings(s admin.Status) []string {
	if s.Cluster.Survive != admin.SurviveZone {
		return nil
	}
	const unmet = "the goal to survive the loss of a zone is not met: "
	owning := zonesOf(s, isOwner)
	liveOwning := zonesOf(s, func(m admin.MemberStatus) bool { return isOwner(m) && isUp(m) })
	liveStoring := zonesOf(s, func(m admin.MemberStatus) bool { return isUp(m) && (isOwner(m) || (m.Weight == 0 && !m.NoVote)) })
	switch {
	case s.Leader == "" && s.Votes.Spare < 0: // neither --out-after nor a setting takes effect without a leader
		return []string{unmet + "the quorum is lost, so the mesh is read-only until the voters are back, or until you fail over"}
	case len(owning) < 2:
		return []string{unmet + "only one zone stores blobs, so pushes are acknowledged without a copy in a second zone; " +
			"start nodes in another zone, or run flotilla settings set survive node, unless another zone has taken over"}
	case len(liveStoring) < 2:
		return []string{unmet + "only one zone is up, so the mesh is read-only until another zone is back, or has been down for --out-after; " +
			"to accept pushes now, run flotilla settings set survive node, unless that zone has taken over"}
	case len(liveOwning) < 2:
		return []string{unmet + "only one zone that stores blobs is up; start the nodes that are down"}
	case len(s.Votes.NeededZones) > 0 && len(zonesOf(s, mayVote)) > 2: // with two zones, failover is manual by design
		advice := "start the nodes that are down"
		if s.VotesMoving {
			advice = "the voters are being rebalanced"
		}
		return []string{fmt.Sprintf("%sthe mesh becomes read-only if zone %s fails; %s", unmet, strings.Join(s.Votes.NeededZones, " or "), advice)}
	}
	return nil
}

// PlacementWarnings warns if the leader is outside the main zone, and of failure domains that hold
// several votes or all owners of blobs.
func PlacementWarnings(s admin.Status) []string {
	return slices.Concat(mainZoneWarnings(s), sharedVoteWarnings(s), sharedOwnerWarnings(s))
}

func mainZoneWarnings(s admin.Status) []string {
	main := s.Cluster.MainZone
	at := slices.IndexFunc(s.Members, func(m admin.MemberStatus) bool { return m.Role == "leader" })
	if main == "" || at < 0 || s.Members[at].Zone == main {
		return nil
	}
	canLead := func(m admin.MemberStatus) bool { return m.Zone == main && m.Weight > 0 && mayVote(m) }
	why := "the leader and voters move once its nodes have caught up, and all members reach them"
	switch {
	case !slices.ContainsFunc(s.Members, canLead):
		why = "it has no member that can lead; change that with flotilla settings set main-zone"
	case !slices.ContainsFunc(s.Members, func(m admin.MemberStatus) bool { return canLead(m) && isUp(m) }):
		why = "its nodes are down, and the leader moves back when they return"
	}
	return []string{fmt.Sprintf("the leader is in zone %s, not in the main zone %s: %s", s.Members[at].Zone, main, why)}
}

func sharedVoteWarnings(s admin.Status) (lines []string) {
	voters := groupByDomain(s, isVoter)
	for _, domain := range slices.Sorted(maps.Keys(voters)) {
		if len(voters[domain]) < 2 {
			continue
		}
		var names []string
		live := 0
		for _, m := range voters[domain] {
			names = append(names, m.Name)
			if isUp(m) {
				live++
			}
		}
		effect := ""
		if s.Votes.Spare >= 0 && live > s.Votes.Spare {
			effect = ", so the mesh becomes read-only if it fails"
		}
		lines = append(lines, fmt.Sprintf("the voters %s share the failure domain %s%s; run a node in another failure domain", strings.Join(names, ", "), domain, effect))
	}
	return lines
}

func sharedOwnerWarnings(s admin.Status) []string {
	total := 0
	for _, m := range s.Members {
		if isOwner(m) {
			total++
		}
	}
	for domain, owners := range groupByDomain(s, isOwner) {
		if len(owners) == total && total > 1 {
			return []string{fmt.Sprintf("all nodes that store blobs share the failure domain %s, so every copy is lost if it fails; run a node in another failure domain", domain)}
		}
	}
	return nil
}

// groupByDomain returns the matching members that name a failure domain, by "zone/domain".
func groupByDomain(s admin.Status, match func(admin.MemberStatus) bool) map[string][]admin.MemberStatus {
	groups := make(map[string][]admin.MemberStatus)
	for _, m := range s.Members {
		if m.FailureDomain != "" && match(m) {
			domain := m.Zone + "/" + m.FailureDomain
			groups[domain] = append(groups[domain], m)
		}
	}
	return groups
}

// zonesOf returns the set of zones with a member that matches.
func zonesOf(s admin.Status, match func(admin.MemberStatus) bool) map[string]bool {
	zones := make(map[string]bool)
	for _, m := range s.Members {
		if match(m) {
			zones[m.Zone] = true
		}
	}
	return zones
}

func isUp(m admin.MemberStatus) bool    { return m.State == "up" }
func isOwner(m admin.MemberStatus) bool { return m.Weight > 0 && m.Standing == "in" }
func isVoter(m admin.MemberStatus) bool { return m.Role == "leader" || m.Role == "voter" }
func mayVote(m admin.MemberStatus) bool { return !m.NoVote }
