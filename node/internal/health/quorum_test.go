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

		{"a:lead", "1: pushes stop if it is lost", 0, "a", ""},
		{"a:lead a", "1: pushes stop if it is lost", 0, "a", ""}, // a mesh of two has a note of its own
		{"a:lead b b:barred", "1, in zone a: pushes stop if it is lost", 0, "a", "2 more members could vote: start 1 of them without --voter=false"},
		{"a:lead b:barred b:barred", "1, in zone a: pushes stop if it is lost", 0, "a", "2 more members could vote: start 2 of them without --voter=false"},
		{"a:lead a:light a:light", "1: pushes stop if it is lost", 0, "a", "start a second one with a --weight above 0"},
		{"a:lead a a", "1: pushes stop if it is lost", 0, "a", "they become voters once they have caught up"},
		{"a:vote,down b", "1 (1 down), in zone a: pushes are refused until it is back", -1, "", ""},

		{"a:lead a:vote a:vote", "3: pushes go on if any one is lost", 1, "a", ""},
		{"hq:lead hq:vote hq:vote shop", "3, all in zone hq: pushes go on if any one is lost, but not without zone hq", 1, "hq", ""}, // two zones have no better
		{"hq:lead hq:vote hq:vote s1 s2", "3, all in zone hq: pushes go on if any one is lost, but not without zone hq", 1, "hq", "the loss of zone hq stops pushes, although members in 3 zones could vote"},
		{"hq:lead hq:vote hq:vote s1:barred s2", "3, all in zone hq: pushes go on if any one is lost, but not without zone hq", 1, "hq", ""},
		{"a:lead b:vote c:vote c", "3, in zones a, b and c: pushes go on if any one is lost, or any one zone", 1, "", ""},
		{"a:lead a:vote b:vote", "3, in zones a and b: pushes go on if any one is lost, but not without zone a", 1, "a", ""},
		{"a:lead b:vote c:vote,down", "3 (1 down), in zones a, b and c: pushes stop if one more is lost", 0, "a b", ""},
		{"a:lead b:vote c:vote,down c:draining", "3 (1 down), in zones a, b and c: pushes stop if one more is lost", 0, "a b", ""},
		{"a:lead a:vote a:vote,down a:barred", "3 (1 down): pushes stop if one more is lost", 0, "a", "start 1 of them without --voter=false"},
		{"a:vote a:vote,down a:vote,down a", "3 (2 down): pushes are refused until one of them is back", -1, "", ""},

		{"a:lead a:vote a:vote a:vote a:vote a a", "5: pushes go on if any 2 are lost", 2, "a", ""},
		{"a:lead a:vote b:vote b:vote c:vote", "5, in zones a, b and c: pushes go on if any 2 are lost, or any one zone", 2, "", ""},
		{"a:lead a:vote b:vote b:vote c:vote,down", "5 (1 down), in zones a, b and c: pushes go on if any one more is lost, but not without zone a or b", 1, "a b", ""},
		{"a:lead a:vote a:vote a:vote,down a:vote,down", "5 (2 down): pushes stop if one more is lost", 0, "a", ""},
		{"a:vote a:vote,down a:vote,down a:vote,down a:vote,down", "5 (4 down): pushes are refused until 2 of them are back", -2, "", ""},

		{"a:lead a:vote", "2: pushes stop if one of them is lost", 0, "a", ""}, // while a pair gets its votes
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
