package health

import (
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
)

// RefineFaultTolerance lowers the fault tolerance in votes, which considers only the Raft quorum, to the
// failures that pushes survive according to t. t also considers blob owners, links and failure domains.
//
// Unless goal is admin.SurviveZone, the result tolerates the loss of no zone: the mesh may stay writable, but an
// acknowledged push may be in that zone alone.
func RefineFaultTolerance(votes admin.VotesStatus, members []admin.MemberStatus, t tolerance.Result, goal string) admin.VotesStatus {
	votes.Survives = t.Survives
	if goal != admin.SurviveZone {
		votes.Survives.Zones = nil
	}
	if votes.Voters == 0 || votes.Spare < 0 {
		return votes
	}
	zones := map[string]bool{}
	var neededNonVoters []string
	hasLeader := false
	for _, m := range members {
		zones[m.Zone] = true
		hasLeader = hasLeader || (m.Role == "leader" && m.State == "up")
		if !isVoter(m) && slices.Contains(t.NeededNodes, m.Name) {
			neededNonVoters = append(neededNonVoters, m.Name)
		}
	}
	limited := votes
	limited.Spare = min(votes.Spare, t.Survives.AnyNodes)
	limited.NeededZones = slices.DeleteFunc(slices.Sorted(maps.Keys(zones)), func(zone string) bool {
		return slices.Contains(t.Survives.Zones, zone)
	})

	phrase := DescribeFaultTolerance(limited, len(zones))
	if goal != admin.SurviveZone && limited.Spare > 0 && len(limited.NeededZones) == 0 {
		phrase = DescribeFaultTolerance(limited, 1) + "; the failure of a zone may lose the latest pushes"
	}
	switch {
	case t.LacksOwners:
		phrase = "read-only until more of the nodes that store blobs are up"
	case !hasLeader:
		phrase = "read-only until a leader is elected"
	case votes.Spare == 0 && len(neededNonVoters) > 0:
		phrase += ", and possibly if " + listAlternatives(neededNonVoters) + " fails"
	case votes.Spare > 0 && limited.Spare == 0:
		phrase = "may become read-only if " + listAlternatives(t.NeededNodes) + " fails, for lack of storage nodes or working links"
	case votes.Spare > 0 && len(t.NeededDomains) > 0:
		phrase += "; read-only if failure domain " + listAlternatives(t.NeededDomains) + " fails"
	}
	limited.Summary = summarize(votes, members, phrase)
	return limited
}

// listAlternatives lists names as in "a, b or c", and abbreviates a long list.
func listAlternatives(names []string) string {
	if short := AbbreviateNames(names); strings.HasSuffix(short, " more") {
		return "one of " + short
	}
	return joinWithConjunction(names, "or")
}

// DescribeMeshOfTwo returns the warning that explains what stops working when a member of a two-node mesh is
// down. voter is the name of the mesh's only voter.
func DescribeMeshOfTwo(s admin.Status, voter string) string {
	ownsNothing := func(m admin.MemberStatus) bool { return m.Weight == 0 || m.Standing != "in" }
	if s.Cluster.Replicas > 1 && !slices.ContainsFunc(s.Members, ownsNothing) {
		return "a mesh of two needs both nodes for a push, because each blob is stored twice and only " + voter +
			" votes: while either is down, the mesh is read-only; add a third node to avoid that"
	}
	return "a mesh of two has one voter, " + voter + ": while it is down, the mesh is read-only; add a third node to avoid that"
}

// ExplainRefusedPushes returns why the members that are down stop pushes (no quorum, no leader or too few
// owners), or "" if none of these applies. Raft's state is not enough to tell, because a node may still
// report a leader in that situation.
func ExplainRefusedPushes(members []admin.MemberStatus, votes admin.VotesStatus, t tolerance.Result) string {
	isDown := func(m admin.MemberStatus) bool { return m.State != "up" }
	switch {
	case votes.Spare < 0:
		return "no quorum"
	case slices.ContainsFunc(members, func(m admin.MemberStatus) bool { return m.Role == "leader" && isDown(m) }):
		return "the leader is down"
	case t.LacksOwners && slices.ContainsFunc(members, isDown):
		return "too few of the nodes that store blobs are up"
	}
	return ""
}

// AbbreviateNames joins the first four names with commas and counts the rest.
func AbbreviateNames(names []string) string {
	const maxNames = 4
	return admin.AbbreviateNames(names, maxNames)
}
