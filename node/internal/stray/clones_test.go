package stray

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Node a runs at otherAddr, and is watched for three intervals. Its record has its usual address, unless isRecorded.
func TestWatchOfTheOldAddress(t *testing.T) {
	refusal := describeCloneOfA(addrOf("a"))
	for name, row := range map[string]struct {
		members              string
		isRecorded, isBehind bool
		answeringGossip      string // of the process at the recorded address; "" if there is none

		wantErr           string
		wantAnnouncements int
		keepsWatching     bool
	}{
		"the original answers":                            {members: "a b", answeringGossip: gossipOf("a"), wantErr: refusal},
		"the original answers, and the replica is behind": {members: "a b", isBehind: true, answeringGossip: gossipOf("a"), wantErr: refusal},
		"nobody answers":                                  {members: "a b", wantAnnouncements: 3, keepsWatching: true},
		"nobody answers, and the replica is behind":       {members: "a b", isBehind: true, keepsWatching: true},
		"the node itself answers":                         {members: "a b", answeringGossip: otherGossip, wantAnnouncements: 3, keepsWatching: true},
		"the move is recorded":                            {members: "a b", isRecorded: true, answeringGossip: gossipOf("a")},
		"the move is recorded, and the replica is behind": {members: "a b", isRecorded: true, isBehind: true, answeringGossip: gossipOf("a"), keepsWatching: true},
		"the only member":                                 {members: "a", answeringGossip: gossipOf("a")},
		"no member":                                       {members: "b c"},
	} {
		runCase(t, name, func(t *testing.T) {
			a := newNode(t, "a", view{members: row.members})
			a.isBehind = row.isBehind
			if row.isRecorded {
				a.members[0].Address = otherAddr
			}
			if row.answeringGossip != "" {
				other := newNode(t, "a", view{})
				other.addr = a.members[0].Address
				other.gossipAddr = row.answeringGossip
				other.start()
			}
			ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
			defer cancel()
			announcements := 0
			err := a.newClones().WatchOldAddress(ctx, otherAddr, otherGossip, 10*time.Second, func() { announcements++ })
			wantError(t, err, row.wantErr)
			if keptWatching := ctx.Err() != nil; keptWatching != row.keepsWatching || announcements != row.wantAnnouncements {
				t.Errorf("got %d announcements; the watch went on: %t", announcements, keptWatching)
			}
		})
	}
}

func TestLateOriginalEndsANodeOnlyUntilItsMoveIsRecorded(t *testing.T) {
	for recorded, want := range map[string]string{addrOf("a"): describeCloneOfA(addrOf("a")), otherAddr: ""} {
		runCase(t, recorded, func(t *testing.T) {
			a := newNode(t, "a", threeVoters)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := a.newClones().WatchOldAddress(ctx, otherAddr, otherGossip, time.Second, func() {
				newNode(t, "a", threeVoters).start()
				a.members[0].Address = recorded
			})
			wantError(t, err, want)
			wantError(t, ctx.Err(), "")
		})
	}
}

func TestWatchOfTheOldAddressBacksOff(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		attempts := 0
		err := newNode(t, "a", threeVoters).newClones().WatchOldAddress(ctx, otherAddr, otherGossip, 10*time.Second, func() { attempts++ })
		if err != nil || attempts < 50 || attempts > 100 {
			t.Errorf("got %v after %d attempts in an hour, want about one a minute", err, attempts)
		}
	})
}

// Node a has met a process with the key of b in a later epoch.
func TestLaterEpochComesFromACloneIfTheOriginalRuns(t *testing.T) {
	useHostName := func(a *testNode, gossipAddr string) {
		a.members[1].Address = "b.example:7000"
		a.peers = []gossip.Peer{{ID: idOf("b"), Addr: "b.example:7000", Gossip: gossipAddr}}
	}
	for name, row := range map[string]struct {
		change    func(a, original *testNode)
		isStopped bool
		want      bool
	}{
		"the original runs":                 {want: true},
		"the original has stopped":          {isStopped: true},
		"the original itself is recovered":  {change: func(_, b *testNode) { b.cluster.Epoch++ }},
		"an earlier epoch answers":          {change: func(_, b *testNode) { b.cluster.Epoch-- }},
		"silence is not the first epoch":    {change: func(a, _ *testNode) { a.cluster.Epoch = 0 }, isStopped: true},
		"gossip has seen two of it":         {change: func(a, _ *testNode) { a.rivals = []gossip.Rival{{Name: "b"}} }, isStopped: true, want: true},
		"gossip has seen two of another":    {change: func(a, _ *testNode) { a.rivals = []gossip.Rival{{Name: "c"}} }, isStopped: true},
		"only gossip leads to the original": {change: func(a, _ *testNode) { useHostName(a, gossipOf("b")) }, want: true},
		"only DNS leads to the original": {want: true, change: func(a, _ *testNode) {
			useHostName(a, otherGossip)
			simnet.Of(a.t).SetName("b.example", ipOf("b"))
		}},
	} {
		runCase(t, name, func(t *testing.T) {
			a := newNode(t, "a", threeVoters)
			original := newNode(t, "b", threeVoters)
			if row.change != nil {
				row.change(a, original)
			}
			if !row.isStopped {
				original.start()
			}
			recovered := newNode(t, "b", threeVoters)
			recovered.addr = otherAddr
			recovered.cluster.Epoch++
			recovered.start()
			clones := a.newClones()
			if got := clones.IsRecoveredClone(t.Context(), idOf("b"), a.cluster.Epoch, recovered.cluster.Epoch); got != row.want {
				t.Errorf("it counts as a clone: %t", got)
			}
			if !row.want {
				wantLines(t, clones.DescribeRecoveredClones())
			}
		})
	}
}

func TestRecoveredCloneIsRememberedAndReported(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		const ofA, ofB = "a copy of the data folder of a was", "a copy of the data folder of b was"
		clones := newNode(t, "a", threeVoters).newClones()
		wantClone := func(what, name string, later metadata.Epoch, want bool) {
			t.Helper()
			if got := clones.IsRecoveredClone(t.Context(), idOf(name), meshEpoch, later); got != want {
				t.Errorf("%s: it counts as a clone: %t", what, got)
			}
		}
		stopOriginal := newNode(t, "b", threeVoters).start()
		wantClone("the original runs", "b", meshEpoch+2, true)
		wantClone("this node's own key", "a", meshEpoch+2, true)
		stopOriginal()
		time.Sleep(cloneWarningTTL - time.Second)
		wantLines(t, clones.DescribeRecoveredClones(), ofA, ofB)
		time.Sleep(2 * time.Second)
		wantLines(t, clones.DescribeRecoveredClones())

		wantClone("the original has stopped", "b", meshEpoch+2, true)
		wantClone("another recovery with a lower epoch", "b", meshEpoch+1, false)
		wantClone("another recovery with a higher epoch", "b", meshEpoch+3, false)
		wantClone("another member", "c", meshEpoch+2, false)
		wantLines(t, clones.DescribeRecoveredClones(), ofB)
	})
}

// Only b and c are originals. Node a is the caller, d has moved, e has another epoch, gossip agrees with the record of f,
// and does not know g.
func TestOriginalsAnswerAtTheirRecordsWhileGossipPointsElsewhere(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		nodes := newNodes(t, "a b c d e f g", view{members: "a b c d e f g"})
		nodes["d"].addr = otherAddr
		nodes["e"].cluster.Epoch++
		a := nodes["a"]
		a.peers = listPeers("f")
		for _, id := range listIDs("a b c d e") {
			a.peers = append(a.peers, gossip.Peer{ID: id, Addr: otherAddr, Gossip: otherGossip})
		}
		nodes.start()
		want := map[string]string{idOf("b"): addrOf("b"), idOf("c"): addrOf("c")}
		if got := a.newClones().FindOriginals(t.Context()); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		if requests := nodes["f"].requests.Load(); requests > 0 {
			t.Errorf("a member without a clone got %d requests", requests)
		}
	})
}
