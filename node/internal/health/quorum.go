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
	for _, m := range members {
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
	v.Summary = summarize(v, members, DescribeFaultTolerance(v, countZones(members)))
	return v
}

// QuorumWarnings says what to do while most voters are down. No command that changes the mesh works then.
func QuorumWarnings(s admin.Status) []string {
	outage, _ := s.FindOutage()
	if !outage.IsQuorumLost {
		return nil
	}
	return []string{"quorum lost, so pushes and all changes of settings and members are refused: " + outage.DescribeNextStep()}
}

// DescribeMissingLeader returns the value of Status.Health while the responding node knows no leader.
func DescribeMissingLeader(s admin.Status) string {
	outage, _ := s.FindOutage()
	if outage.IsQuorumLost {
		restart := strings.ToUpper(outage.Restart.Text[:1]) + outage.Restart.Text[1:]
		if outage.IsCutOff {
			return "no leader: quorum lost. " + restart
		}
		return "no leader: quorum lost, so the mesh is read-only. " + restart + ", or fail over"
	}

	// Gossip needs about half a minute to take a voter for down. Until then, the voter only fails to report its level.
	voters := 0
	var silent []string
	for _, m := range s.Members {
		if !isVoter(m) {
			continue
		}

		voters++
		if m.ID != s.Node.ID && (m.State != "up" || m.Level == 0) {
			silent = append(silent, m.Name)
		}
	}
	if len(silent) > 0 && voters-len(silent) <= voters/2 {
		return "no leader: too few voters respond for a quorum, so the mesh is read-only. Check " + joinWithConjunction(silent, "and")
	}

	return "no leader: the mesh is read-only until the voters elect one"
}

func isVoter(m admin.MemberStatus) bool { return m.Role == "leader" || m.Role == "voter" }

func countZones(members []admin.MemberStatus) int {
	zones := map[string]bool{}
	for _, m := range members {
		zones[m.Zone] = true
	}
	return len(zones)
}

// describeVoters returns a text such as "3 voters (a: 2, b: 1), quorum 2". It omits the zone of a mesh that has only one.
func describeVoters(members []admin.MemberStatus) string {
	voters := 0
	inZone := map[string]int{}
	for _, m := range members {
		if isVoter(m) {
			voters++
			inZone[m.Zone]++
		}
	}

	text := admin.Pluralize(voters, "voter", "voters")
	if countZones(members) > 1 {
		var counts []string
		for _, zone := range slices.Sorted(maps.Keys(inZone)) {
			counts = append(counts, fmt.Sprintf("%s: %d", zone, inZone[zone]))
		}
		text += " (" + strings.Join(counts, ", ") + ")"
	}
	return fmt.Sprintf("%s, quorum %d", text, voters/2+1)
}

// DescribeFaultTolerance returns a phrase that says which failures leave the mesh writable. zones is the
// number of zones in the mesh.
func DescribeFaultTolerance(v admin.VotesStatus, zones int) string {
	switch up := v.Voters - v.Down; {
	case up == 0:
		return "no voter is up"
	case v.Spare < 0:
		return "only " + admin.Pluralize(up, "voter is up", "voters are up")
	case v.Voters == 1:
		return "read-only if the voter fails"
	case v.Spare == 0 && v.Down > 0:
		return "read-only if one more voter fails"
	case v.Spare == 0:
		return "read-only if any voter fails"
	}

	text := "tolerates " + admin.Pluralize(v.Spare, "node failure", "node failures")
	if v.Down > 0 {
		text = "tolerates " + admin.Pluralize(v.Spare, "more node failure", "more node failures")
	}
	switch {
	case zones == 1:
		return text
	case len(v.NeededZones) > 0:
		return text + "; read-only if zone " + joinWithConjunction(v.NeededZones, "or") + " fails"
	}
	return text + ", or the failure of any one zone"
}

// summarize joins the parts of VotesStatus.Summary. Without a quorum, tolerance itself counts the voters that are up.
func summarize(v admin.VotesStatus, members []admin.MemberStatus, tolerance string) string {
	text := describeVoters(members)
	if v.Down > 0 && v.Spare >= 0 {
		text += fmt.Sprintf("; %d down", v.Down)
	}
	return text + "; " + tolerance
}

// joinWithConjunction lists names as in "a, b and c".
func joinWithConjunction(names []string, conjunction string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " " + conjunction + " " + names[last]
}

// VoterPlacementWarnings warns if the loss of one voter would stop pushes although other
// running members could vote.
func VoterPlacementWarnings(s admin.Status) []string {
	var eligible, optedOut, owners int // running non-voters that may vote; those with --voter=false; members with a weight that may vote
	up := s.Votes.Voters - s.Votes.Down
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
		return []string{fmt.Sprintf("the mesh becomes read-only if %s fails, although %d more members could vote: %s", which, eligible+optedOut, adviceForMoreVoters(up, eligible, owners))}
	}
	return nil
}

// adviceForMoreVoters tells the operator how to get more voters. eligible counts the running
// non-voters that may vote, and owners the members with a weight that may vote.
func adviceForMoreVoters(votersUp, eligible, owners int) string {
	switch {
	case eligible > 0 && owners == 1:
		return "start a second node with a --weight above 0"
	case votersUp+eligible < 3 || eligible == 0:
		return fmt.Sprintf("start %d of them without --voter=false", max(1, 3-votersUp-eligible))
	}
	return "they become voters once they have caught up; if this lasts, see the leader's log"
}
