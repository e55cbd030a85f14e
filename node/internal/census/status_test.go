package census

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestUnknownCountsNeverLowerThoseOfTheLastPasses(t *testing.T) {
	passes := admin.CopiesStatus{Short: 5, OneZone: 5, Lost: 5}
	for name, row := range map[string]struct {
		counted  int64
		counting []string
		want     int64
	}{
		"a complete count":       {counted: 2, want: 2},
		"a lower partial count":  {counted: 2, counting: []string{"a1"}, want: 5},
		"a higher partial count": {counted: 7, counting: []string{"a1"}, want: 7},
	} {
		counts := Counts{Short: row.counted, OneZone: row.counted, Lost: row.counted, OneDomain: 3}
		s := admin.Status{Copies: passes, Members: []admin.MemberStatus{{ID: "a1"}}}

		Summary{Counts: counts, counting: row.counting, hasReporter: true, hasIndex: true}.Fill(&s)

		c := s.Copies
		if c.Short != row.want || c.OneZone != row.want || c.Lost != row.want || c.OneDomain != 3 || c.Recent != (row.counting == nil) {
			t.Errorf("%s: the copies are %+v; want %d each, 3 in one domain, and recent only if complete", name, c, row.want)
		}
		if s.Members[0].SoleCopies != nil {
			t.Errorf("%s: the only member has a count of sole copies; want none", name)
		}
	}
}

func TestAZoneHasACountOnlyIfTheUnavailableBlobsCanBeAttributed(t *testing.T) {
	for name, row := range map[string]struct {
		down        string
		unavailable int64
		want        string
	}{
		"one zone has losses":    {down: "b1", unavailable: 1, want: "a:0 b:0 c:0"},
		"two zones have losses":  {down: "a2 b1", unavailable: 1, want: "a:? b:? c:0"},
		"but no blob is missing": {down: "a2 b1", want: "a:0 b:0 c:0"},
	} {
		var s admin.Status
		for _, id := range []string{"a1", "a2", "b1", "c1"} {
			state := map[bool]string{false: "up", true: "down"}[strings.Contains(row.down, id)]
			s.Members = append(s.Members, admin.MemberStatus{ID: id, Zone: id[:1], State: state})
		}
		s.Votes.Survives = admin.Survival{Zones: []string{"b"}}

		Summary{Counts: Counts{Unavailable: row.unavailable}, hasReporter: true, hasIndex: true}.Fill(&s)

		wantZones(t, name, s, row.want)
		if a, b := s.ZoneStatus[0], s.ZoneStatus[1]; a.Members != 2 || b.Members != 1 || b.Up != 0 || s.ZoneStatus[2].Up != 1 || a.PushesSurvive || !b.PushesSurvive {
			t.Errorf("%s: the zones are %+v; want their members, and pushes that survive only the loss of b", name, s.ZoneStatus)
		}
	}
}

func TestHealthDoubtsTheBlobsIfAllTheirCopiesMayBeOutOfReach(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		members, down, silent string
		replicas              int
		formerOwner           ring.Node // of w1
		isDoubtful            bool
	}{
		"one of two copies":       {members: "a1 a2 a3", replicas: 3, silent: "a2"},
		"both copies":             {members: "a1 a2 a3", replicas: 3, silent: "a2", down: "a3", isDoubtful: true},
		"the only replica":        {members: "a1 a2 a3", replicas: 1, silent: "a2", isDoubtful: true},
		"the only owner":          {members: "w1 a2", replicas: 3, silent: "a2", isDoubtful: true},
		"the only owner is down":  {members: "w1 a2", replicas: 3, down: "a2", isDoubtful: true},
		"no owner":                {members: "w1", replicas: 3},
		"one of two owners":       {members: "a1 a2", replicas: 3, silent: "a2"},
		"a witness is down":       {members: "a1 a2 w1", replicas: 3, silent: "a2", down: "w1"},
		"a witness is silent":     {members: "a1 a2 w1", replicas: 3, silent: "a2 w1"},
		"a draining node is down": {members: "a1 a2 w1", replicas: 3, silent: "a2", down: "w1", formerOwner: ring.Node{Leaves: true}, isDoubtful: true},
		"a replaced node is down": {members: "a1 a2 w1", replicas: 3, silent: "a2", down: "w1", formerOwner: ring.Node{Out: true}, isDoubtful: true},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t, row.members, row.replicas, maxEntries)
				last := &m.nodes[len(m.nodes)-1]
				last.Leaves = row.formerOwner.Leaves
				last.Out = row.formerOwner.Out
				m.startAll()
				for id := range strings.FieldsSeq(row.silent + " " + row.down) {
					m.kill(id)
					m.setDown(id, id == row.down)
				}

				if s, problem := m.status(m.nodes[0].ID); s.Copies.Unknown == "" || (problem != "") != row.isDoubtful {
					t.Errorf("the counts are unknown for %q, and the problem is %q; want a reason, and a problem: %t", s.Copies.Unknown, problem, row.isDoubtful)
				}
			})
		})
	}
}

func TestUnprovenBlobsAreAProblemButFullCountsWithoutLossesAreNone(t *testing.T) {
	for unproven, isProblem := range []bool{false, true} {
		sum := Summary{Counts: Counts{Unproven: int64(unproven)}, hasReporter: true, hasIndex: true, mayLackAllCopies: !isProblem}
		var s admin.Status
		sum.Fill(&s)
		if problem := sum.Problem(s.Copies); (problem != "") != isProblem {
			t.Errorf("with %d unproven blobs, the problem is %q; want one: %t", unproven, problem, isProblem)
		}
	}
}

func TestAMemberVouchesForItsCountsOnlyWhileItChecksNewBlobs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1", 1, maxEntries).startAll()
		c := m.running["a1"]
		if report := c.awaitReport(t.Context(), m.index); report.View == "" {
			t.Errorf("the report is %+v; want it complete", report)
		}

		m.stops["a1"]()
		m.push("unchecked", time.Now())
		if report := c.awaitReport(t.Context(), m.index); report.View != "" {
			t.Errorf("with an unchecked blob, the report is %+v; want it incomplete", report)
		}
	})
}

func TestAMemberReadsItsOwnCountsWithoutARequest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, "a1", 1, maxEntries)
		m.lacksRoute["a1"] = true // its route fails
		m.startAll()

		if s, _ := m.status("a1"); s.Copies.Unknown != "" {
			t.Errorf("the counts are unknown: %s; want them known", s.Copies.Unknown)
		}
	})
}
