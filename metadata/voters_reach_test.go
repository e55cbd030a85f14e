package metadata

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// isLinkBroken is Config.IsLinkBroken.
func (m *testMesh) isLinkBroken(from, to string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.reportsLinks && m.cut[[2]string{from, to}]
}

// brokenZones takes links such as "a>b b>a" between the zones that begin the members' IDs.
func brokenZones(links string) func(from, to string) bool {
	return func(from, to string) bool { return slices.Contains(strings.Fields(links), from[:1]+">"+to[:1]) }
}

func TestCountReach(t *testing.T) {
	for _, c := range []struct{ name, alive, voters, links, want string }{
		{"all linked", "a1 b1 c1", "a1 b1 c1", "", "map[a1:3 b1:3 c1:3]"},
		{"one link of a triangle", "a1 a2 b1 b2 c1 c2", "a1 b1 c1", "a>b b>a", "map[a1:4 b1:4 c1:6]"},
		{"one direction", "a1 b1 c1", "a1 b1 c1", "b>a", "map[a1:2 b1:2 c1:3]"},
		{"no connections into a zone", "a1 b1 c1", "a1 b1 c1", "b>a c>a", "map[a1:0 b1:2 c1:2]"},
		{"sites reach only the centre", "h1 h2 h3 s1 s2 t1 t2", "h1 s1 t1", "s>t t>s", "map[h1:7 s1:5 t1:5]"},
		{"many members but no quorum", "a1 b1 c1 c2 c3 c4", "a1 b1 c1", "c>a c>b", "map[a1:2 b1:2 c1:0]"},
	} {
		if got := fmt.Sprint(countReachableMembers(strings.Fields(c.alive), strings.Fields(c.voters), brokenZones(c.links))); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// simulateLeadership returns the seconds at which leadership moves among a1, b1 and c1, where the plan
// prefers a1, and the last leader.
func simulateLeadership(seconds int, linksAt func(second int) string, slowAt func(second int, leader string) string) (moves []int, leader string) {
	voters, leader, start := []string{"a1", "b1", "c1"}, "a1", time.Now()
	rankings := map[string]*reachRanking{}
	for _, id := range voters {
		rankings[id] = &reachRanking{stablePeriod: 2 * time.Second, self: id}
	}
	for second := range seconds {
		now, r := start.Add(time.Duration(second)*time.Second), rankings[leader]
		for _, each := range rankings {
			each.observeSlowMembers(strings.Fields(slowAt(second, leader)), now)
		}
		r.observe(countReachableMembers(voters, voters, brokenZones(linksAt(second))), now)
		if next := r.chooseSuccessors(voters, without(voters[:1], []string{leader}), false, now); len(next) > 0 {
			moves, leader = append(moves, second), next[0]
			rankings[leader].beginTerm()
		}
	}
	return moves, leader
}

func TestLeadershipIsPaced(t *testing.T) {
	during := func(links string, isBroken func(second int) bool) func(int) string {
		return func(second int) string {
			if isBroken(second) {
				return links
			}
			return ""
		}
	}
	for _, c := range []struct {
		name    string
		linksAt func(int) string
		want    string
	}{
		{"a lasting break", during("a>b", func(int) bool { return true }), "[8] c1"},
		{"the link returns", during("a>b", func(s int) bool { return s < 100 }), "[8 159] a1"},
		{"short breaks", during("a>b", func(s int) bool { return s%20 < 5 }), "[] a1"},
		{"a break every minute", during("a>b", func(s int) bool { return s%60 < 20 }), "[8] c1"},
		{"a break every three minutes", during("a>b", func(s int) bool { return s%180 < 20 }), "[8 79 188 319 368] c1"},
		{"a link that the leader does not need", during("b>c", func(int) bool { return true }), "[] a1"},
		{"no voter has a quorum", during("a>b b>c c>a", func(int) bool { return true }), "[] a1"},
	} {
		moves, leader := simulateLeadership(3600, c.linksAt, func(int, string) string { return "" })
		if got := fmt.Sprintf("%v %s", moves, leader); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestSlowLeaderHandsOver(t *testing.T) {
	every := func(period, seconds int, slow string) func(int, string) string {
		return func(second int, _ string) string {
			if second%period < seconds {
				return slow
			}
			return ""
		}
	}
	for _, c := range []struct {
		name   string
		links  string
		slowAt func(int, string) string
		want   string
	}{
		{"for good, despite the preferred zone", "", every(1, 1, "a1"), "[8] b1"},
		{"it recovers", "", every(3600, 100, "a1"), "[8 159] a1"},
		{"short spells", "", every(20, 5, "a1"), "[] a1"},
		{"a spell every three minutes", "", every(180, 20, "a1"), "[8 79 188 319 368] b1"},
		{"a follower", "", every(1, 1, "b1"), "[] a1"},
		{"the next voter too", "", every(1, 1, "a1 b1"), "[8] c1"},
		{"all voters", "", every(1, 1, "a1 b1 c1"), "[] a1"},
		{"the others reach fewer", "b>c", every(1, 1, "a1"), "[] a1"},
		{"the only voter that all reach", "a>b", every(1, 1, "c1"), "[8] c1"},
	} {
		moves, leader := simulateLeadership(3600, func(int) string { return c.links }, c.slowAt)
		if got := fmt.Sprintf("%v %s", moves, leader); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
	moves, _ := simulateLeadership(7200, level, func(int) string { return "" }, func(_ int, leader string) string { return leader })
	if late := slices.DeleteFunc(slices.Clone(moves), func(second int) bool { return second < 3600 }); len(late) > 6 {
		t.Errorf("if whoever leads is slow, leadership keeps moving: %v", moves)
	}
}

// TestLeadershipGoesToTheVoterThatAllReach has no relays, so a member accepts pushes only if it has both
// directions of its link to the leader.
func TestLeadershipGoesToTheVoterThatAllReach(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.reportsLinks = true
		for _, zone := range []string{"a", "b", "c"} {
			m.add(zone)
		}
		m.settle(3)
		for i, c := range []struct{ outbound, inbound bool }{{true, true}, {true, false}, {false, true}} {
			old := m.leader()
			others := slices.DeleteFunc(m.running(), func(n *testNode) bool { return n == old })
			cutOff, bridge := others[0], others[1]
			m.mu.Lock()
			clear(m.cut)
			m.cut[[2]string{old.id, cutOff.id}], m.cut[[2]string{cutOff.id, old.id}] = c.outbound, c.inbound
			m.mu.Unlock()
			m.setPartition(nil, nil, true) // closes the connections on the cut lines
			eventually(t, fmt.Sprintf("leadership to move with %+v", c), func() error {
				if slices.ContainsFunc(m.running(), func(n *testNode) bool { return n.Status().Leader != bridge.id }) {
					return errors.New("not all follow the voter that all reach")
				}
				return nil
			})
			for _, n := range m.running() {
				must(t, n.push("app", "latest", i))
			}
		}
	})
}

// refuseNewConnections leaves a node only the Raft streams that it has.
func (m *testMesh) refuseNewConnections(sick *testNode) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		m.cut[[2]string{n.id, sick.id}] = n != sick
		m.cut[[2]string{sick.id, n.id}] = n != sick
	}
	for c, info := range m.conns {
		if info.web && m.cut[info.ends] {
			c.Close()
		}
	}
}

// newMeshLedByMainZone has three zones of one node, and reports broken links. Its leader has the head start in elections.
func newMeshLedByMainZone(t *testing.T) (m *testMesh, leader *testNode, others []*testNode) {
	m = newMesh(t)
	m.reportsLinks = true
	for _, zone := range []string{"a", "b", "c"} {
		m.add(zone)
	}
	m.settle(3)
	leader = m.leader()
	must(t, leader.SetMainZone(t.Context(), "ann", leader.zone))
	must(t, leader.push("app", "before", 1))
	return m, leader, slices.DeleteFunc(m.running(), func(n *testNode) bool { return n == leader })
}

func TestLeaderWithoutNewConnectionsGivesUpTheLead(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m, sick, others := newMeshLedByMainZone(t)
		term := sick.Status().Term
		m.refuseNewConnections(sick)
		eventually(t, "another leader", func() error {
			if s := sick.Status(); s.State == "leader" && s.Term > term {
				t.Fatal("the node has won the election that it caused")
			}
			if leader := others[0].Status().Leader; leader == "" || leader == sick.id {
				return fmt.Errorf("the leader is %q", leader)
			}
			return nil
		})
		for _, n := range others {
			must(t, n.push("app", "during", 2))
			must(t, n.pull("app", "before", 1))
		}
		m.setPartition([]*testNode{sick}, others, false)
		eventually(t, "a push at the former leader", func() error { return sick.push("app", "after", 3) })
		m.settle(3)
		m.wantEqualReplicas(t)
	})
}

func TestLeaderWithoutNewConnectionsStaysIfNoOtherCanWin(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m, sick, others := newMeshLedByMainZone(t)
		defer stallAppends(others[0])()
		must(t, sick.push("app", "stalling", 2))
		eventually(t, "the leader to learn of the stalled disk", func() error {
			if writable := sick.writableMembers(); slices.Contains(writable, others[0].id) {
				return fmt.Errorf("the writable members are %v", writable)
			}
			return nil
		})
		m.refuseNewConnections(sick)
		for began := time.Now(); time.Since(began) < 4*minLeadPeriods*sick.cfg.Timing.Stable; time.Sleep(sick.cfg.Timing.Tick) {
			if s := sick.Status(); s.State != "leader" {
				t.Fatalf("the node is a %s after %v", s.State, time.Since(began))
			}
		}
	})
}

// TestCutOffVoterDoesNotDisturbTheLeader lets a voter campaign that hears no leader, but reaches all.
func TestCutOffVoterDoesNotDisturbTheLeader(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.reportsLinks, m.timing.Election = true, 2*time.Second // a busy CPU must not cause an election
		for range 3 {
			m.add("a")
		}
		m.settle(3)
		leader, cutOff := m.leader(), m.follower()
		term := leader.Status().Term
		m.mu.Lock()
		for _, n := range m.nodes {
			m.cut[[2]string{n.id, cutOff.id}] = n != cutOff
		}
		m.mu.Unlock()
		m.setPartition(nil, nil, true)
		eventually(t, "the voter to campaign", func() error {
			if s := cutOff.Status(); s.State != "candidate" || s.LastContact < 2*m.timing.Election {
				return fmt.Errorf("it is a %s", s.State)
			}
			return nil
		})
		m.setPartition(m.running(), m.running(), false)
		must(t, leader.push("app", "latest", 1))
		eventually(t, "the voter to catch up", func() error { return cutOff.pull("app", "latest", 1) })
		if now := leader.Status().Term; now != term {
			t.Errorf("the term went from %d to %d", term, now)
		}
	})
}
