package health

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/tolerance"
)

// TestSummaryCountsOwnersLinksAndDomains names the members n0, n1 and so on.
func TestSummaryCountsOwnersLinksAndDomains(t *testing.T) {
	for _, c := range []struct{ members, broken, rack, want string }{
		{members: "a:lead", want: "1 voter, quorum 1; read-only if the voter fails"},
		{members: "a:lead a", want: "1 voter, quorum 1; read-only if the voter fails, and possibly if n1 fails"},
		{members: "a:lead b", want: "1 voter (a: 1), quorum 1; read-only if the voter fails, and possibly if n1 fails"},
		{members: "a:lead a:light", want: "1 voter, quorum 1; read-only if the voter fails"},
		{members: "a:lead a:down", want: "1 voter, quorum 1; read-only until more of the nodes that store blobs are up"},
		{members: "a:lead a:vote a:vote,light", want: "3 voters, quorum 2; may become read-only if n0 or n1 fails, for lack of storage nodes or working links"},
		{members: "a:lead a:vote,light a:vote,light a", want: "3 voters, quorum 2; may become read-only if n0 or n3 fails, for lack of storage nodes or working links"},
		{members: "a:lead a:vote a:vote,down", rack: "n0 n1", want: "3 voters, quorum 2; 1 down; read-only if one more voter fails"},
		{members: "a:lead,down a:vote a:vote", want: "3 voters, quorum 2; 1 down; read-only until a leader is elected"},
		{members: "a:vote a:vote a:vote", want: "3 voters, quorum 2; read-only until a leader is elected"},
		{members: "a:lead a:vote a:vote", rack: "n0 n1", want: "3 voters, quorum 2; tolerates 1 node failure; read-only if failure domain a/rack fails"},
		{members: "a:lead b:vote c:vote", want: "3 voters (a: 1, b: 1, c: 1), quorum 2; tolerates 1 node failure, or the failure of any one zone"},
		{members: "a:lead b:vote c:vote", broken: "n1>n2", want: "3 voters (a: 1, b: 1, c: 1), quorum 2; may become read-only if n0 fails, for lack of storage nodes or working links"},
		{members: "a:lead a b:vote,light c:vote,light a", want: "3 voters (a: 1, b: 1, c: 1), quorum 2; tolerates 1 node failure; read-only if zone a fails"},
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
		v := RefineFaultTolerance(SummarizeVoters(members), members, losses, admin.SurviveZone)
		if v.Summary != c.want {
			t.Errorf("%s:\n got %q\nwant %q", c.members, v.Summary, c.want)
		}
		for _, m := range members {
			if v.Spare > v.Survives.AnyNodes || slices.Contains(v.NeededZones, m.Zone) == v.SurvivesZone(m.Zone) {
				t.Errorf("%s: the fields disagree: %+v", c.members, v)
			}
		}

		byNode := RefineFaultTolerance(SummarizeVoters(members), members, losses, admin.SurviveNode)
		want := strings.Replace(c.want, ", or the failure of any one zone", "; the failure of a zone may lose the latest pushes", 1)
		if byNode.Summary != want || len(byNode.Survives.Zones) > 0 || !slices.Equal(byNode.NeededZones, v.NeededZones) {
			t.Errorf("%s with survive node: %+v, want %q, and no zone that is survived", c.members, byNode, want)
		}
	}
}

func TestSummaryPromisesNoElectionWithoutAQuorum(t *testing.T) {
	for text, want := range map[string]string{
		"a":                              "",
		"a:vote a:vote,down a:vote,down": "3 voters, quorum 2; only 1 voter is up",
	} {
		members := voting(text)
		if got := RefineFaultTolerance(SummarizeVoters(members), members, tolerance.Result{}, admin.SurviveZone).Summary; got != want {
			t.Errorf("with the members %s, the summary is %q, want %q", text, got, want)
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
