package health

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// voting makes members of words such as "hq:vote hq:vote,down shop:barred".
func voting(text string) (members []admin.MemberStatus) {
	for word := range strings.FieldsSeq(text) {
		zone, traits, _ := strings.Cut(word, ":")
		m := admin.MemberStatus{Zone: zone, Role: "replica", State: "up", Standing: "in", Weight: 1}
		for trait := range strings.SplitSeq(traits, ",") {
			switch trait {
			case "lead":
				m.Role = "leader"
			case "vote":
				m.Role = "voter"
			case "barred":
				m.NoVote = true
			case "light":
				m.Weight = 0
			case "down":
				m.State = "down"
			case "draining":
				m.Standing = "draining"
			}
		}
		members = append(members, m)
	}
	return members
}

// TestRemediesOfALostQuorumAgree also shows that package admin knows the codes of the effects.
func TestRemediesOfALostQuorumAgree(t *testing.T) {
	for members, want := range map[string]string{
		"b:vote b a:vote,down a:vote,down": "switched off, then run flotilla failover --to b",
		"b:vote a a:vote,down a:vote,down": "fail over as flotilla recover --help describes",
	} {
		s := admin.Status{Node: admin.NodeStatus{Zone: "b"}, Members: voting(members)}
		outage, _ := s.FindOutage()
		for _, code := range []Code{NoQuorum, MembersDown, PinMembersDown, RepairBlocked, SurvivalGoal} {
			got := New(code, "text").WithRemedy(s).Remedy
			if !strings.HasPrefix(got, "start or reconnect ") || !strings.HasSuffix(got, want) {
				t.Errorf("%s: the remedy of %s is %q, want a restart first, and then %q", members, code, got, want)
			}
		}

		for _, code := range []Code{
			NoQuorum, MembersDown, PinMembersDown, RepairBlocked, SurvivalGoal, PushesFailing, Isolated,
			BlobsUnavailable, BlobsUncounted, BlobsShort, BlobsInOneZone, BlobsInOneDomain, PinBlobsMissing,
		} {
			if !outage.Covers(New(code, "text").Warning) {
				t.Errorf("%s: the outage does not cover %s, want it among the effects", members, code)
			}
		}
	}
}

func TestMissingLeaderNamesItsCause(t *testing.T) {
	responding := admin.MemberStatus{Role: "voter", State: "up", Level: 1}
	silent := admin.MemberStatus{Role: "voter", State: "up"}
	down := admin.MemberStatus{Role: "voter", State: "down"}
	for want, members := range map[string][]admin.MemberStatus{
		"no leader: the mesh is read-only until the voters elect one":                               {responding, responding, down},
		"no leader: too few voters respond for a quorum, so the mesh is read-only. Check b and c":   {responding, silent, down},
		"no leader: quorum lost, so the mesh is read-only. Start or reconnect b or c, or fail over": {responding, down, down},
	} {
		for i, name := range []string{"a", "b", "c"} {
			members[i].ID = name
			members[i].Name = name
		}

		if got := DescribeMissingLeader(admin.Status{Node: admin.NodeStatus{ID: "a"}, Members: members}); got != want {
			t.Errorf("with the members %+v the health is %q, want %q", members, got, want)
		}
	}
}

// TestVotesStatus holds what the status says of votes to the arithmetic of
// majorities: losses that pushes survive, and better votes that could be had.
func TestVotesStatus(t *testing.T) {
	for _, row := range []struct {
		members string
		summary string
		spare   int
		needed  string
		note    string // part of it
	}{
		{"hq", "", 0, "", ""}, // it joins

		{"a:lead", "1 voter, quorum 1; read-only if the voter fails", 0, "a", ""},
		{"a:lead a", "1 voter, quorum 1; read-only if the voter fails", 0, "a", ""}, // a mesh of two has a note of its own
		{"a:lead b b:barred", "1 voter (a: 1), quorum 1; read-only if the voter fails", 0, "a", "2 more members could vote: start 1 of them without --voter=false"},
		{"a:lead b:barred b:barred", "1 voter (a: 1), quorum 1; read-only if the voter fails", 0, "a", "2 more members could vote: start 2 of them without --voter=false"},
		{"a:lead a:light a:light", "1 voter, quorum 1; read-only if the voter fails", 0, "a", "start a second node with a --weight above 0"},
		{"a:lead a a", "1 voter, quorum 1; read-only if the voter fails", 0, "a", "they become voters once they have caught up"},
		{"a:vote,down b", "1 voter (a: 1), quorum 1; no voter is up", -1, "", ""},

		{"a:lead a:vote a:vote", "3 voters, quorum 2; tolerates 1 node failure", 1, "a", ""},
		{"hq:lead hq:vote hq:vote shop", "3 voters (hq: 3), quorum 2; tolerates 1 node failure; read-only if zone hq fails", 1, "hq", ""}, // two zones have no better
		{"hq:lead hq:vote hq:vote s1 s2", "3 voters (hq: 3), quorum 2; tolerates 1 node failure; read-only if zone hq fails", 1, "hq", ""},
		{"hq:lead hq:vote hq:vote s1:barred s2", "3 voters (hq: 3), quorum 2; tolerates 1 node failure; read-only if zone hq fails", 1, "hq", ""},
		{"a:lead b:vote c:vote c", "3 voters (a: 1, b: 1, c: 1), quorum 2; tolerates 1 node failure, or the failure of any one zone", 1, "", ""},
		{"a:lead a:vote b:vote", "3 voters (a: 2, b: 1), quorum 2; tolerates 1 node failure; read-only if zone a fails", 1, "a", ""},
		{"a:lead b:vote c:vote,down", "3 voters (a: 1, b: 1, c: 1), quorum 2; 1 down; read-only if one more voter fails", 0, "a b", ""},
		{"a:lead b:vote c:vote,down c:draining", "3 voters (a: 1, b: 1, c: 1), quorum 2; 1 down; read-only if one more voter fails", 0, "a b", ""},
		{"a:lead a:vote a:vote,down a:barred", "3 voters, quorum 2; 1 down; read-only if one more voter fails", 0, "a", "start 1 of them without --voter=false"},
		{"a:vote a:vote,down a:vote,down a", "3 voters, quorum 2; only 1 voter is up", -1, "", ""},

		{"a:lead a:vote a:vote a:vote a:vote a a", "5 voters, quorum 3; tolerates 2 node failures", 2, "a", ""},
		{"a:lead a:vote b:vote b:vote c:vote", "5 voters (a: 2, b: 2, c: 1), quorum 3; tolerates 2 node failures, or the failure of any one zone", 2, "", ""},
		{"a:lead a:vote b:vote b:vote c:vote,down", "5 voters (a: 2, b: 2, c: 1), quorum 3; 1 down; tolerates 1 more node failure; read-only if zone a or b fails", 1, "a b", ""},
		{"a:lead a:vote a:vote a:vote,down a:vote,down", "5 voters, quorum 3; 2 down; read-only if one more voter fails", 0, "a", ""},
		{"a:vote a:vote,down a:vote,down a:vote,down a:vote,down", "5 voters, quorum 3; only 1 voter is up", -2, "", ""},

		{"a:lead a:vote", "2 voters, quorum 2; read-only if any voter fails", 0, "a", ""}, // while a pair gets its votes
	} {
		s := admin.Status{Members: voting(row.members)}
		s.Votes = SummarizeVoters(s.Members)
		if v := s.Votes; v.Summary != row.summary || v.Spare != row.spare || !slices.Equal(v.NeededZones, strings.Fields(row.needed)) {
			t.Errorf("%s:\n got %q, spare %d, needed %q\nwant %q, spare %d, needed %q", row.members, v.Summary, v.Spare, v.NeededZones, row.summary, row.spare, row.needed)
		}
		notes := strings.Join(VoterPlacementWarnings(s), "\n")
		if (notes == "") != (row.note == "") || !strings.Contains(notes, row.note) {
			t.Errorf("%s: note %q, want %q", row.members, notes, row.note)
		}
	}
}
