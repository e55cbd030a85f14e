package stray

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newStartOfA describes a restart of node a, which last ran at its usual address.
func newStartOfA(peers string) Start {
	return Start{Name: "a", Mesh: meshID, Epoch: meshEpoch, LastAddr: addrOf("a"), Peers: listPeers(peers)}
}

func checkStart(t *testing.T, s Start) error {
	return newNode(t, s.Name, view{}).newProber().CheckStart(t.Context(), s)
}

func TestStartIsRefusedIfTheOriginalRunsAtTheLastAddress(t *testing.T) {
	for name, row := range map[string]struct {
		occupant string
		failure  int
		want     string
	}{
		"the original":         {occupant: "a", want: describeCloneOfA(addrOf("a"))},
		"another node":         {occupant: "b"},
		"a process that hangs": {occupant: "a", failure: noResponse},
		"nobody":               {},
	} {
		runCase(t, name, func(t *testing.T) {
			if row.occupant != "" {
				n := newNode(t, row.occupant, threeVoters)
				n.addr = addrOf("a")
				n.failures[HelloPath] = row.failure
				n.start()
			}
			wantError(t, checkStart(t, newStartOfA("c")), row.want)

			isRunning := newNode(t, "c", view{}).newProber().IsRunning(t.Context(), idOf("a"), addrOf("a"))
			if isRunning != (row.want != "") {
				t.Errorf("another node takes a for running: %v, want %v", isRunning, !isRunning)
			}
		})
	}
}

// The running peers have recorded node a at otherAddr.
func TestStartIsRefusedIfMostPeersKnowTheNodeElsewhere(t *testing.T) {
	refusal := describeCloneOfA(otherAddr)
	for name, row := range map[string]struct {
		peers, running string
		change         func(*Start)
		hasStopped     bool // the process at otherAddr
		want           string
	}{
		"one of one":                    {peers: "b", running: "b", want: refusal},
		"one of two":                    {peers: "b c", running: "b"},
		"one of three":                  {peers: "b c d", running: "b"},
		"two of three":                  {peers: "b c d", running: "b c", want: refusal},
		"two of four":                   {peers: "b c d e", running: "b c"},
		"all that are asked of many":    {peers: "b c d e f g h i j k", running: "b c d e f g h i j k", want: refusal},
		"the other process has stopped": {peers: "b", running: "b", hasStopped: true},
		"the last address is unknown":   {peers: "b", running: "b", change: func(s *Start) { s.LastAddr = "" }, want: refusal},
		"a peer's name is not in DNS":   {peers: "b", running: "b", change: func(s *Start) { s.Peers[0].Addr = "b.example:7000" }, want: refusal},
		"the running peer has no mesh":  {peers: "b", running: "b", change: func(s *Start) { s.Peers[0].Cluster = "" }},
		"the silent peer has no mesh":   {peers: "b c", running: "c", change: func(s *Start) { s.Peers[0].Cluster = "" }, want: refusal},
	} {
		runCase(t, name, func(t *testing.T) {
			for _, n := range newNodes(t, row.running, threeVoters) {
				n.members[0].Address = otherAddr
				n.start()
			}
			if !row.hasStopped {
				other := newNode(t, "a", threeVoters)
				other.addr = otherAddr
				other.start()
			}
			s := newStartOfA(row.peers)
			if row.change != nil {
				row.change(&s)
			}
			wantError(t, checkStart(t, s), row.want)
		})
	}
}

// Node c answers first, has no leader, and confirms the last address. The verdict must wait for b.
func TestRecoveredCopyDoesNotStartBesideTheOldLeader(t *testing.T) {
	for name, row := range map[string]struct {
		change func(s *Start, b *testNode)
		want   string
	}{
		"the old epoch has a leader":  {func(*Start, *testNode) {}, "moved from " + addrOf("a") + " and recovered, but the mesh of b at " + addrOf("b")},
		"the old epoch has no leader": {func(_ *Start, b *testNode) { b.status.Leader = "" }, ""},
		"the peer has the new epoch":  {func(s *Start, b *testNode) { b.cluster.Epoch = s.Epoch }, ""},
		"the peer has a later epoch":  {func(s *Start, b *testNode) { b.cluster.Epoch = s.Epoch + 1 }, ""},
		"recovered in place": {func(s *Start, _ *testNode) {
			s.IsRecoveredElsewhere = false
			s.Peers = listPeers("b")
		}, ""},
	} {
		runCase(t, name, func(t *testing.T) {
			s := newStartOfA("b c")
			s.Epoch++
			s.IsRecoveredElsewhere = true
			b := newNode(t, "b", threeVoters)
			b.delay = time.Second
			row.change(&s, b)
			b.start()
			newNode(t, "c", view{members: "a b c"}).start()
			wantError(t, checkStart(t, s), row.want)
		})
	}
}

func TestStartWaitsForSilentNodesOnlyWhileInDoubt(t *testing.T) {
	for name, row := range map[string]struct {
		running, hanging, lastAddr string
		want                       time.Duration
	}{
		"a peer confirms the address": {running: "b", hanging: "c", lastAddr: addrOf("a")},
		"the original answers":        {running: "a", hanging: "b c", lastAddr: addrOf("a")},
		"a peer has another address":  {running: "b", hanging: "c", lastAddr: otherAddr, want: 2 * time.Second},
		"a failure confirms nothing":  {hanging: "c", want: 2 * time.Second},
		"all nodes hang":              {hanging: "a b c", lastAddr: addrOf("a"), want: 2 * time.Second},
	} {
		runCase(t, name, func(t *testing.T) {
			newNodes(t, row.running, threeVoters).start()
			for _, n := range newNodes(t, row.hanging, threeVoters) {
				n.failures = map[string]int{HelloPath: noResponse, StandingPath: noResponse}
				n.start()
			}
			s := newStartOfA("b c")
			s.LastAddr = row.lastAddr
			began := time.Now()
			err := checkStart(t, s)
			if got := time.Since(began).Truncate(time.Second); got != row.want {
				t.Errorf("the check took %v, want %v; its result is %v", got, row.want, err)
			}
		})
	}
}

func TestStartAsksFewPeersOfALargeMesh(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		const names = "b c d e f g h"
		peers := newNodes(t, names, view{members: names})
		peers.start()
		s := newStartOfA(names)
		wantError(t, checkStart(t, s), "")
		var requests int64
		for _, n := range peers {
			requests += n.requests.Load()
		}
		if requests != maxAskedPeers {
			t.Errorf("the peers got %d requests", requests)
		}
		if !slices.Equal(s.Peers, listPeers(names)) {
			t.Errorf("the caller's list has become %v", s.Peers)
		}
	})
}

// If the same peers were always asked, five that are gone would hide the mesh from every start.
func TestStartAsksOtherPeersEachTime(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		last := newNode(t, "g", threeVoters)
		last.start()
		for range 30 { // each start misses it with a chance of one in six
			wantError(t, checkStart(t, newStartOfA("b c d e f g")), "")
			if last.requests.Load() > 0 {
				return
			}
		}
		t.Error("the last peer was never asked")
	})
}

func TestStartLeavesNoConnectionOpen(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		b := newNode(t, "b", threeVoters)
		b.start()
		wantError(t, checkStart(t, newStartOfA("b")), "")
		time.Sleep(time.Second)
		if got := b.closedConns.Load(); got != 1 {
			t.Errorf("%d connections are closed, want 1", got)
		}
	})
}
