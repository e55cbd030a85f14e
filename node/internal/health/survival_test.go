package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
)

// TestSummaryCountsOwnersLinksAndDomains names the members n0, n1 and so on.
func TestSummaryCountsOwnersLinksAndDomains(t *testing.T) {
	for _, c := range []struct{ members, broken, rack, want string }{
		{members: "a:lead", want: "1: pushes stop if it is lost"},
		{members: "a:lead a", want: "1: pushes stop if it is lost, and may stop without n1"},
		{members: "a:lead b", want: "1, in zone a: pushes stop if it is lost, and may stop without n1"},
		{members: "a:lead a:light", want: "1: pushes stop if it is lost"},
		{members: "a:lead a:down", want: "1: pushes are refused until more of the nodes that store blobs are up"},
		{members: "a:lead a:vote a:vote,light", want: "3: pushes may stop without n0 or n1"},
		{members: "a:vote a:vote a:vote", want: "3: pushes are refused until they elect a leader"},
		{members: "a:lead a:vote a:vote", rack: "n0 n1", want: "3: pushes go on if any one is lost; not without failure domain a/rack"},
		{members: "a:lead b:vote c:vote", want: "3, in zones a, b and c: pushes go on if any one is lost, or any one zone"},
		{members: "a:lead b:vote c:vote", broken: "n1>n2", want: "3, in zones a, b and c: pushes may stop without n0"},
		{members: "a:lead a b:vote,light c:vote,light a", want: "3, in zones a, b and c: pushes go on if any one is lost, but not without zone a"},
	} {
		members := voting(c.members)
		var nodes []ring.Node
		for i := range members {
			m := &members[i]
			m.ID, m.Name = fmt.Sprint("n", i), fmt.Sprint("n", i)
			if strings.Contains(c.rack, m.ID) {
				m.FailureDomain = "rack"
			}
			nodes = append(nodes, ring.Node{ID: m.ID, Zone: m.Zone, Weight: m.Weight})
		}
		losses := tolerance.Assess(members, ring.New(nodes, 3), func(from, to string) bool { return c.broken == from+">"+to })
		v := RefineFaultTolerance(SummarizeVoters(members), members, losses)
		if v.Summary != c.want {
			t.Errorf("%s:\n got %q\nwant %q", c.members, v.Summary, c.want)
		}
		for _, m := range members {
			if v.Spare > v.Survives.AnyNodes || slices.Contains(v.NeededZones, m.Zone) == v.SurvivesZone(m.Zone) {
				t.Errorf("%s: the fields disagree: %+v", c.members, v)
			}
		}
	}
}

func TestExplainRefusedPushes(t *testing.T) {
	for _, c := range []struct {
		members     string
		lacksOwners bool
		want        string
	}{
		{"a:lead b:vote c:vote,down", false, ""},
		{"a:lead b:vote,down c:vote,down", false, "no quorum"},
		{"a:lead,down b:vote c:vote", false, "the leader is down"},
		{"a:lead a:down", true, "too few of the nodes that store blobs are up"},
		{"a:lead,light", true, ""},
	} {
		members := voting(c.members)
		if got := ExplainRefusedPushes(members, SummarizeVoters(members), tolerance.Result{LacksOwners: c.lacksOwners}); got != c.want {
			t.Errorf("%s: %q, want %q", c.members, got, c.want)
		}
	}
}
