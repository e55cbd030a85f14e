package admin

import (
	"slices"
	"strings"
	"testing"
)

// newOutageStatus builds the status of the first member from words such as "b1:voter a1:voter,down a2".
// The first letter of a member's name is its zone.
func newOutageStatus(members string) (s Status) {
	for word := range strings.FieldsSeq(members) {
		name, traits, _ := strings.Cut(word, ":")
		m := MemberStatus{ID: name, Name: name, Zone: name[:1], Role: "replica", State: "up"}
		for trait := range strings.SplitSeq(traits, ",") {
			switch trait {
			case "leader":
				m.Role = trait
				s.Leader = name
			case "voter":
				m.Role = trait
			case "down":
				m.State = trait
			}
		}
		s.Members = append(s.Members, m)
	}

	s.Node = NodeStatus{Name: s.Members[0].Name, Zone: s.Members[0].Zone}
	return s
}

func TestLostQuorumAdvisesFailoverOnlyAfterTheLossOfWholeZones(t *testing.T) {
	const offline = "; if the voters that are down are lost permanently, fail over as flotilla recover --help describes"
	const cutOff = "this zone is probably cut off, and the others go on without it: restore its link; "
	for _, c := range []struct{ name, members, detail, nextStep string }{
		{
			"one of two zones", "b1:voter b2 a1:voter,down a2:voter,down", "1 of 3 voters is up, and 2 are needed",
			"start or reconnect a1 or a2; if zone a is lost, make sure that it is switched off, then run flotilla failover --to b",
		},
		{
			"two of three zones", "c1:voter a1:voter,down b1:voter,down", "1 of 3 voters is up, and 2 are needed",
			cutOff + "only if zones a and b are really lost, see docs/guides/operate/failover.md",
		},
		{
			"a zone, the witness and a neighbour", "b1:voter b2:voter,down a1:voter,down a2:voter,down w1:voter,down",
			"1 of 5 voters is up, and 3 are needed", cutOff + "only if zones a and w are really lost, see docs/guides/operate/failover.md",
		},
		{
			"two zones without a quorum", "c1:voter a1:voter,down b1:down", "1 of 2 voters is up, and 2 are needed",
			"start or reconnect a1; if zones a and b are lost, make sure that they are switched off, then run flotilla failover --to c",
		},
		{
			"two zones survive", "c1 b1 a1:voter,down a2:voter,down a3:voter,down", "0 of 3 voters are up, and 2 are needed",
			"start or reconnect 2 of a1, a2 and a3; if zone a is lost, make sure that it is switched off, then run flotilla failover --to c",
		},
		{"a single zone", "a1:voter a2:voter,down a3:voter,down", "1 of 3 voters is up, and 2 are needed", "start or reconnect a2 or a3" + offline},
		{"the only voter", "a2 a1:voter,down", "the only voter is down", "start or reconnect a1" + offline},
		{"no whole zone", "b1:voter a1:voter,down a2:voter,down a3", "1 of 3 voters is up, and 2 are needed", "start or reconnect a1 or a2" + offline},
		{"a survivor is down too", "b1:voter b2:down a1:voter,down a2:voter,down", "1 of 3 voters is up, and 2 are needed", "start or reconnect a1 or a2" + offline},
		{"the responding node counts as down", "a1:voter,down a2:voter,down b1:voter", "1 of 3 voters is up, and 2 are needed", "start or reconnect a1 or a2" + offline},
	} {
		got, _ := newOutageStatus(c.members).FindOutage()
		if !got.IsQuorumLost || got.Detail != c.detail || got.DescribeNextStep() != c.nextStep {
			t.Errorf("%s: FindOutage gave %+v, want a lost quorum with %q and %q", c.name, got, c.detail, c.nextStep)
		}
	}
}

func TestOutageWithQuorumAdvisesNoFailover(t *testing.T) {
	for members, cause := range map[string]string{
		"a1:leader a2:voter b1:voter":                 "",
		"a1:leader a2:voter b1:voter,down b2:down":    "zone b is down",
		"a1:leader a2:voter a3:voter,down":            "a3 is down",
		"a1:leader a2:voter a3:down b1:voter,down":    "a3 and b1 are down",
		"a1:voter a2:voter b1:voter,down":             "zone b is down", // during an election
		"b1:leader a1:voter,down a2:voter,down b2 b3": "zone a is down", // Raft still has a leader
	} {
		got, isFound := newOutageStatus(members).FindOutage()
		if isFound != (cause != "") || got.Cause != cause || got.IsQuorumLost || strings.Contains(got.DescribeNextStep(), "fail") {
			t.Errorf("%s: FindOutage gave %+v and %v, want the cause %q and no failover", members, got, isFound, cause)
		}
	}
}

func TestOutageTellsEffectsFromOtherWarnings(t *testing.T) {
	for _, c := range []struct{ members, effects, others string }{
		{"b1:voter a1:voter,down a2:voter,down", "members-down blobs-short", "disk-low blobs-lost"},
		{"a1:leader a2:voter b1:voter,down", "blobs-short survival-goal", "pushes-failing disk-low no-quorum blobs-lost"},
		{"a1:leader", "", "pushes-failing disk-low members-down no-quorum blobs-lost blobs-short survival-goal"},
	} {
		s := newOutageStatus(c.members)
		for code := range strings.FieldsSeq("pushes-failing disk-low members-down no-quorum blobs-lost blobs-short survival-goal") {
			s.Warnings = append(s.Warnings, Warning{Code: code, Message: code})
		}

		outage, _ := s.FindOutage()
		var others []string
		for _, w := range slices.DeleteFunc(s.Warnings, outage.Covers) {
			others = append(others, w.Code)
		}
		if !slices.Equal(outage.Effects, strings.Fields(c.effects)) || !slices.Equal(others, strings.Fields(c.others)) {
			t.Errorf("%s: the effects are %q and the others %q, want %q and %q", c.members, outage.Effects, others, c.effects, c.others)
		}
	}
}
