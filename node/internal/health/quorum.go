package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// SummarizeVoters counts the voters and works out which failures the quorum survives.
func SummarizeVoters(members []admin.MemberStatus) admin.VotesStatus {
	var v admin.VotesStatus
	up := map[string]int{} // zone -> number of voters that are up
	zones := map[string]bool{}
	for _, m := range members {
		zones[m.Zone] = true
		if !isVoter(m) {
			continue
		}
		v.Voters++
		up[m.Zone] += 0 // list the zone even if none of its voters is up
		if m.State == "up" {
			up[m.Zone]++
		} else {
			v.Down++
		}
	}
	if v.Voters == 0 {
		return v
	}
	v.Spare = v.Voters - v.Down - (v.Voters/2 + 1)
	for _, zone := range slices.Sorted(maps.Keys(up)) {
		if v.Spare >= 0 && up[zone] > v.Spare {
			v.NeededZones = append(v.NeededZones, zone)
		}
	}
	v.Summary = fmt.Sprint(v.Voters)
	if v.Down > 0 {
		v.Summary += fmt.Sprintf(" (%d down)", v.Down)
	}
	if len(zones) > 1 {
		v.Summary += ", " + describeVoterZones(slices.Sorted(maps.Keys(up)), v.Voters)
	}
	v.Summary += ": " + DescribeFaultTolerance(v, len(zones))
	return v
}

// isQuorumLost also asks for the leader, because gossip may take voters for down that Raft still reaches.
func isQuorumLost(s admin.Status) bool { return s.Leader == "" && SummarizeVoters(s.Members).Spare < 0 }

// QuorumWarnings says what to do while most voters are down. No command that changes the mesh works then.
func QuorumWarnings(s admin.Status) []string {
	if !isQuorumLost(s) {
		return nil
	}
	return []string{"without a quorum, pushes and all changes of settings and members are refused: " + failoverRemedy}
}

func isVoter(m admin.MemberStatus) bool { return m.Role == "leader" || m.Role == "voter" }

func describeVoterZones(zones []string, voters int) string {
	switch {
	case len(zones) > 1:
		return "in zones " + joinWithConjunction(zones, "and")
	case voters > 1:
		return "all in zone " + zones[0]
	}
	return "in zone " + zones[0]
}

// DescribeFaultTolerance returns a phrase that says which failures pushes survive. zones is the
// number of zones in the mesh.
func DescribeFaultTolerance(v admin.VotesStatus, zones int) string {
	switch {
	case v.Spare < 0 && v.Voters == 1:
		return "pushes are refused until it is back"
	case v.Spare < -1:
		return fmt.Sprintf("pushes are refused until %d of them are back", -v.Spare)
	case v.Spare < 0:
		return "pushes are refused until one of them is back"
	case v.Voters == 1:
		return "pushes stop if it is lost"
	case v.Spare == 0 && v.Down > 0:
		return "pushes stop if one more is lost"
	case v.Spare == 0:
		return "pushes stop if one of them is lost"
	}
	more := ""
	if v.Down > 0 {
		more = " more"
	}
	s := fmt.Sprintf("pushes go on if any one%s is lost", more)
	if v.Spare > 1 {
		s = fmt.Sprintf("pushes go on if any %d%s are lost", v.Spare, more)
	}
	switch {
	case zones == 1:
		return s
	case len(v.NeededZones) > 0:
		return s + ", but not without zone " + joinWithConjunction(v.NeededZones, "or")
	}
	return s + ", or any one zone"
}

// joinWithConjunction lists names as in "a, b and c".
func joinWithConjunction(names []string, conjunction string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " " + conjunction + " " + names[last]
}

// VoterPlacementWarnings warns if the loss of one voter or zone would stop pushes although other
// running members could vote.
func VoterPlacementWarnings(s admin.Status) []string {
	var eligible, optedOut, owners int // running non-voters that may vote; those with --voter=false; members with a weight that may vote
	up := s.Votes.Voters - s.Votes.Down
	zones := map[string]bool{} // zones with a running member that may vote
	for _, m := range s.Members {
		mayVote := !m.NoVote || isVoter(m)
		if m.Standing == "draining" {
			continue
		}
		if mayVote && m.Weight > 0 {
			owners++
		}
		if m.State != "up" {
			continue
		}
		if mayVote {
			zones[m.Zone] = true
		}
		switch {
		case isVoter(m):
		case m.NoVote:
			optedOut++
		default:
			eligible++
		}
	}
	switch {
	case s.Votes.Voters == 0 || s.Votes.Spare < 0 || up+eligible+optedOut < 3: // two voters tolerate no more failures than one
		return nil
	case s.Votes.Spare == 0 && eligible+optedOut > 0:
		which := "a voter"
		if s.Votes.Down > 0 {
			which = "one more voter"
		}
		return []string{fmt.Sprintf("pushes stop if %s is lost, although %d more members could vote: %s", which, eligible+optedOut, adviceForMoreVoters(up, eligible, owners))}
	case len(s.Votes.NeededZones) > 0 && len(zones) > 2 && s.Cluster.Survive != admin.SurviveZone: // with the goal, package survival warns
		return []string{fmt.Sprintf("the loss of zone %s stops pushes, although members in %d zones could vote: votes are spread over zones once three of them have about as many nodes, or after flotilla settings set survive zone",
			joinWithConjunction(s.Votes.NeededZones, "or"), len(zones))}
	}
	return nil
}

// adviceForMoreVoters tells the operator how to get more voters. eligible counts the running
// non-voters that may vote, and owners the members with a weight that may vote.
func adviceForMoreVoters(votersUp, eligible, owners int) string {
	switch {
	case eligible > 0 && owners == 1:
		return "start a second one with a --weight above 0"
	case votersUp+eligible < 3 || eligible == 0:
		return fmt.Sprintf("start %d of them without --voter=false", max(1, 3-votersUp-eligible))
	}
	return "they become voters once they have caught up; if this lasts, see the leader's log"
}
