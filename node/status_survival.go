package node

import (
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
)

// refineFaultTolerance lowers the fault tolerance in votes, which considers only the Raft quorum, to the
// failures that pushes survive according to t. t also considers blob owners, links and failure domains.
func refineFaultTolerance(votes VotesStatus, members []MemberStatus, t tolerance.Result) VotesStatus {
	votes.Survives = t.Survives
	if votes.Voters == 0 || votes.Spare < 0 {
		return votes
	}
	zones := map[string]bool{}
	var neededNonVoters []string
	hasLeader := false
	for _, m := range members {
		zones[m.Zone] = true
		hasLeader = hasLeader || m.Role == "leader" && m.State == "up"
		if !isVoter(m) && slices.Contains(t.NeededNodes, m.Name) {
			neededNonVoters = append(neededNonVoters, m.Name)
		}
	}
	limited := votes
	limited.Spare = min(votes.Spare, t.Survives.AnyNodes)
	limited.NeededZones = slices.DeleteFunc(slices.Sorted(maps.Keys(zones)), votes.SurvivesZone)
	phrase := describeFaultTolerance(limited, len(zones))
	switch {
	case t.LacksOwners:
		phrase = "pushes are refused until more of the nodes that store blobs are up"
	case !hasLeader:
		phrase = "pushes are refused until they elect a leader"
	case votes.Spare == 0 && len(neededNonVoters) > 0:
		phrase += ", and may stop without " + listAlternatives(neededNonVoters)
	case votes.Spare > 0 && limited.Spare == 0:
		phrase = "pushes may stop without " + listAlternatives(t.NeededNodes)
	case votes.Spare > 0 && len(t.NeededDomains) > 0:
		phrase += "; not without failure domain " + listAlternatives(t.NeededDomains)
	}
	voters := votes.Summary[:strings.LastIndex(votes.Summary, ": pushes ")]
	limited.Summary = voters + ": " + phrase
	return limited
}

// listAlternatives lists names as in "a, b or c", and abbreviates a long list.
func listAlternatives(names []string) string {
	if short := abbreviateNames(names); strings.HasSuffix(short, " more") {
		return "one of " + short
	}
	return joinWithConjunction(names, "or")
}

// describeMeshOfTwo returns the warning that explains what stops working when a member of a two-node mesh is
// down. voter is the name of the mesh's only voter.
func describeMeshOfTwo(s Status, voter string) string {
	ownsNothing := func(m MemberStatus) bool { return m.Weight == 0 || m.Standing != "in" }
	if s.Cluster.Replicas > 1 && !slices.ContainsFunc(s.Members, ownsNothing) {
		return "a mesh of two needs both nodes for a push, because each blob is stored twice and only " + voter +
			" votes: while either is down, pulls are served and pushes are refused; add a third node to avoid that"
	}
	return "a mesh of two has one voter, " + voter + ": while it is down, pulls are served and pushes are refused; add a third node to avoid that"
}

// explainRefusedPushes returns why the members that are down stop pushes (no quorum, no leader or too few
// owners), or "" if none of these applies. Raft's state is not enough to tell, because a node may still
// report a leader in that situation.
func explainRefusedPushes(members []MemberStatus, votes VotesStatus, t tolerance.Result) string {
	isDown := func(m MemberStatus) bool { return m.State != "up" }
	switch {
	case votes.Spare < 0:
		return "no quorum"
	case slices.ContainsFunc(members, func(m MemberStatus) bool { return m.Role == "leader" && isDown(m) }):
		return "the leader is down"
	case t.LacksOwners && slices.ContainsFunc(members, isDown):
		return "too few of the nodes that store blobs are up"
	}
	return ""
}

// addLinksAndFaultTolerance fills in the broken links and the Votes field of s. It returns the warnings about
// links, and the reason why the mesh refuses pushes, or "" if it accepts them.
func (n *Node) addLinksAndFaultTolerance(s *Status) (notes []warning, refusal string) {
	links := n.links.View()
	for _, w := range links.AddToStatus(s) {
		notes = append(notes, warning{line: w.Line, problem: w.Problem, more: seeStatus})
	}
	losses := tolerance.Assess(s.Members, n.members.Ring(), links.IsBroken)
	s.Votes = refineFaultTolerance(summarizeVoters(s.Members), s.Members, losses)
	if refusal = explainRefusedPushes(s.Members, s.Votes, losses); refusal == "" && n.catalog.CheckSecondZone() != nil {
		refusal = "no second zone is up"
	}
	return notes, refusal
}
