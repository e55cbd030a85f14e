package gossip

import (
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// newIdleMembers returns the view of the node "self" of mesh, without sockets.
func newIdleMembers(mesh string) *Members {
	return &Members{
		id: "self", meta: Meta{Cluster: mesh}, timing: LAN(), entries: map[string]*peerState{}, changed: make(chan struct{}),
		log: slog.New(slog.DiscardHandler), logLimit: loglimit.New(logRepeatInterval),
	}
}

func TestWhoIsAliveOrDown(t *testing.T) {
	met := func(mesh string) *peerState { return &peerState{Peer: Peer{Cluster: mesh}, alive: true, seen: true} }
	for name, row := range map[string]struct {
		mesh                string // of this node
		peer                *peerState
		hasGraceEnded       bool
		wantAlive, wantDown bool
	}{
		"a node of our mesh":          {mesh: "ours", peer: met("ours"), hasGraceEnded: true, wantAlive: true},
		"a node of no mesh":           {mesh: "ours", peer: met(""), wantAlive: true},
		"any node, for a new one":     {peer: met("theirs"), wantAlive: true},
		"a node of another mesh":      {mesh: "ours", peer: met("theirs"), wantDown: true},
		"a node that has left":        {peer: &peerState{seen: true}, wantDown: true},
		"a remembered node, at first": {peer: &peerState{}},
		"a remembered node, later":    {peer: &peerState{}, hasGraceEnded: true, wantDown: true},
		"an unknown node, at first":   {},
		"an unknown node, later":      {hasGraceEnded: true, wantDown: true},
	} {
		m := newIdleMembers(row.mesh)
		m.graceEnded = row.hasGraceEnded
		m.entries["no member"] = met(row.mesh)
		if row.peer != nil {
			m.entries["peer"] = row.peer
		}
		want := []string{"self"}
		if row.wantAlive {
			want = append(want, "peer")
		}

		m.SetRosterAndGoal([]RosterMember{{ID: "self"}, {ID: "peer"}}, 1, false)

		if !slices.Equal(m.Alive(), want) || m.Down("peer") != row.wantDown || m.Down("self") {
			t.Errorf("%s: alive are %q, and it is down: %t; want %q and %t, and this node never down", name, m.Alive(), m.Down("peer"), want, row.wantDown)
		}
	}
}

// The ring decides how many copies a push needs, and where.
func TestRingFollowsTheRoster(t *testing.T) {
	roster := []RosterMember{
		{ID: "self", Zone: "a", Weight: 1, Domain: "rack"},
		{ID: "draining", Zone: "b", Weight: 1, Draining: true},
		{ID: "out", Weight: 1, Out: true},
		{ID: "witness"},
		{ID: "no vote", NoVote: true},
		{ID: "draining witness", Draining: true},
		{ID: "lost witness", Out: true},
	}
	nodes := []ring.Node{
		{ID: "self", Zone: "a", Weight: 1, Domain: "rack"},
		{ID: "draining", Zone: "b", Leaves: true},
		{ID: "out", Out: true},
		{ID: "witness", IsWitness: true},
		{ID: "no vote"},
		{ID: "draining witness", Leaves: true},
		{ID: "lost witness", Out: true},
	}
	for survivesZone, want := range map[bool]*ring.Ring{false: ring.New(nodes, 3), true: ring.New(nodes, 3).WithZoneSurvival()} {
		m := newIdleMembers("ours")

		m.SetRosterAndGoal(roster, 3, survivesZone)

		if got := m.Ring(); !reflect.DeepEqual(got, want) {
			t.Errorf("with the goal to survive a zone %t the ring is %+v, want %+v", survivesZone, got, want)
		}
	}
}

func TestOnlyAMemberForgetsDeadNodesOutsideTheRoster(t *testing.T) {
	for member, want := range map[string][]string{"self": {"dead member", "newcomer"}, "other": {"dead member", "newcomer", "removed"}} {
		m := newIdleMembers("ours")
		m.entries = map[string]*peerState{"dead member": {}, "newcomer": {alive: true}, "removed": {}}

		m.SetRosterAndGoal([]RosterMember{{ID: member}, {ID: "dead member"}}, 1, false)

		if got := slices.Sorted(maps.Keys(m.entries)); !slices.Equal(got, want) {
			t.Errorf("with a roster that lists %s the node knows %q, want %q", member, got, want)
		}
	}
}
