package metadata

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// dropQueryStreams closes the node's outgoing streams, and waits until they are gone.
func (n *testNode) dropQueryStreams() {
	for _, other := range n.mesh.running() {
		for _, kind := range []queryKind{queryReadIndex, queryTerm} {
			if s := n.queryStreams.get(other.id, kind); s != nil {
				s.cancel()
				<-s.closed
			}
		}
	}
}

// awaitQueryStream returns the node's stream to leader, which reads open.
func (n *testNode) awaitQueryStream(leader *testNode) (s *queryStream) {
	n.mesh.t.Helper()
	eventually(n.mesh.t, "a query stream", func() error {
		err := n.Sync(context.Background())
		s = n.queryStreams.get(leader.id, queryReadIndex)
		if s == nil {
			return errors.Join(errStreamClosed, err)
		}
		return nil
	})
	return s
}

// lastQuorumCheck returns when the node last asked the voters for their terms.
func (n *testNode) lastQuorumCheck() time.Time {
	n.leaderChecks.mu.Lock()
	defer n.leaderChecks.mu.Unlock()
	return n.leaderChecks.lastStart
}

// A caller waits for a slow call only briefly, and never gets the result of a call that began before it.
func TestSlowRoundsOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 150 * time.Millisecond
		var running, calls atomic.Int64
		r := &callBatcher[time.Time]{
			tasks: new(taskGroup), timeout: func() time.Duration { return time.Hour }, mayOverlap: func() bool { return true },
			run: func(context.Context) (time.Time, error) {
				began := time.Now()
				calls.Add(1)
				if running.Add(1) > maxOverlappingCalls {
					t.Error("too many calls at once")
				}
				defer running.Add(-1)
				time.Sleep(roundTrip)
				return began, nil
			},
		}
		defer r.tasks.Close()
		_, _ = r.awaitNext(t.Context()) // measures the round trip
		var callers sync.WaitGroup
		for i := range 1000 {
			callers.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				asked := time.Now()
				began, err := r.awaitNext(t.Context())
				if took := time.Since(asked); err != nil || began.Before(asked) || took > roundTrip*11/10 {
					t.Errorf("caller %d: its call began after %v and it waited %v: %v", i, began.Sub(asked), took, err)
				}
			})
		}
		callers.Wait()
		if n := calls.Load(); n > 200 {
			t.Errorf("%d calls within a second", n)
		}
	})
}

// The asker's term replaces the quorum check only if it and the leader are a majority now.
func TestAskerCountsAsVoter(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.timing.Election = 2 * time.Second // the deposed leader must not step down by itself at once
		for range 5 {
			m.add("z")
		}
		m.settle(3)
		leader := m.leader()
		must(t, leader.push("r", "x", 1))
		voterIDs, otherIDs := leader.votersAndNonVoters()
		voterIDs = slices.DeleteFunc(voterIDs, func(id string) bool { return id == leader.id })
		voter, third, nonVoter := m.node(voterIDs[0]), m.node(voterIDs[1]), m.node(otherIDs[0])
		term := leader.raft.CurrentTerm()

		for _, tc := range []struct {
			name  string
			at    *testNode
			asker string
			term  uint64
			ok    bool
		}{
			{"a voter in the leader's term", leader, voter.id, term, true},
			{"a voter that has seen a later term", leader, voter.id, term + 1, false},
			{"a voter that is behind", leader, voter.id, term - 1, false},
			{"a voter that sends no term", leader, voter.id, 0, false},
			{"a non-voter", leader, nonVoter.id, term, false},
			{"an unauthenticated caller", leader, "", term, false},
			{"the leader itself", leader, leader.id, term, false},
			{"asked at a follower", third, voter.id, term, false},
		} {
			if _, ok := tc.at.readIndexConfirmedBy(tc.asker, tc.term); ok != tc.ok {
				t.Errorf("%s: confirmed is %v", tc.name, ok)
			}
		}

		// A voter's reads see each push, and the leader asks nobody. Background work may cause a check.
		voter.awaitQueryStream(leader)
		image := 1
		eventually(t, "a read without a quorum check", func() error {
			image++
			must(t, leader.push("r", "x", image))
			before := leader.lastQuorumCheck()
			must(t, voter.pull("r", "x", image))
			if leader.lastQuorumCheck() != before {
				return errors.New("the leader asked the voters")
			}
			return nil
		})
		nonVoter.awaitQueryStream(leader)
		before := leader.lastQuorumCheck()
		must(t, nonVoter.pull("r", "x", image))
		if leader.lastQuorumCheck() == before {
			t.Error("a non-voter's read was confirmed without the voters")
		}

		// The configuration at the time of the query decides. The lock keeps the leader from undoing changes.
		func() {
			leader.reconfigureMu.Lock()
			defer leader.reconfigureMu.Unlock()
			check := func(what string, change raft.IndexFuture, want bool) {
				must(t, change.Error())
				if _, ok := leader.readIndexConfirmedBy(voter.id, term); ok != want {
					t.Errorf("%s: confirmed is %v", what, ok)
				}
			}
			promote := func(id string) raft.IndexFuture {
				return leader.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(id), 0, 0)
			}
			demote := func(id string) raft.IndexFuture { return leader.raft.DemoteVoter(raft.ServerID(id), 0, 0) }
			check("the asker has lost its vote", demote(voter.id), false)
			check("the asker votes again", promote(voter.id), true)
			check("four voters", promote(otherIDs[0]), false)
			check("five voters", promote(otherIDs[1]), false)
			check("four voters again", demote(otherIDs[1]), false)
			check("three voters again", demote(otherIDs[0]), true)
		}()
		m.settle(3)

		// The other voters elect a leader and accept a push. The old leader confirms no read of theirs,
		// whether or not it has noticed.
		m.setPartition([]*testNode{leader}, m.running(), true)
		eventually(t, "a push without the old leader", func() error { return third.push("r", "x", image+1) })
		for _, n := range []*testNode{voter, third} {
			if index, ok := leader.readIndexConfirmedBy(n.id, n.raft.CurrentTerm()); ok {
				t.Errorf("the deposed leader confirmed entry %d", index)
			}
			eventually(t, "the new tag", func() error { return n.pull("r", "x", image+1) })
		}
	})
}

// A voter in a third zone confirms its own reads. Reads also survive a broken stream, and work with
// members that serve no streams.
func TestQueryStreamFallsBack(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		for _, zone := range []string{"a", "a", "witness"} {
			m.add(zone)
		}
		m.settle(3)
		leader := m.leader()
		witness := m.nodes[2]
		if witness == leader {
			witness = m.nodes[1]
		}
		must(t, leader.push("r", "x", 1))
		s := witness.awaitQueryStream(leader)
		if _, ok := leader.readIndexConfirmedBy(witness.id, witness.raft.CurrentTerm()); !ok {
			t.Error("a voter in another zone does not count")
		}
		if _, err := s.ask(t.Context(), 99, 0); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("an unknown query: %v", err)
		}
		must(t, s.conn.Close())
		if _, err := witness.queryReadIndexOrTerm(t.Context(), leader.id, queryReadIndex, 0); err != nil {
			t.Errorf("a query that met a closed stream: %v", err)
		}
		witness.awaitQueryStream(leader)

		for _, n := range m.nodes {
			n.lacksQueryStreams.Store(true)
		}
		for _, n := range m.nodes {
			n.dropQueryStreams()
		}
		for i, n := range slices.Concat(m.nodes, m.nodes) {
			must(t, leader.push("r", "x", 2+i))
			must(t, n.pull("r", "x", 2+i))
		}
		if witness.queryStreams.get(leader.id, queryReadIndex) != nil || witness.queryStreams.claimOpenAttempt(streamKey{leader.id, queryReadIndex}) {
			t.Error("a member that refused a stream is asked again at once")
		}
	})
}

// A stream that answers nothing is closed, so that the next round takes a new connection.
func TestSilentQueryStreamIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, far) }()
		s := &queryStream{conn: near, cancel: func() { _ = near.Close() }, closed: make(chan struct{}), waiting: map[uint64]chan queryAnswer{}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.ask(ctx, queryTerm, 0); !errors.Is(err, oci.ErrUnavailable) || len(s.waiting) > 0 {
			t.Errorf("%v, with %d queries left", err, len(s.waiting))
		}
		if _, err := s.ask(t.Context(), queryTerm, 0); err != errStreamClosed {
			t.Errorf("the next query: %v", err)
		}
	})
}

func FuzzQueryAnswers(f *testing.F) {
	f.Add(encodeAnswer(1, 7, nil))
	f.Add(append(encodeAnswer(1, 0, errNotLeader), encodeAnswer(1, 7, nil)...))
	f.Fuzz(func(t *testing.T, data []byte) {
		conn := struct {
			io.Reader
			io.WriteCloser
		}{Reader: bytes.NewReader(data)}
		(&queryStream{conn: conn, waiting: map[uint64]chan queryAnswer{1: make(chan queryAnswer, 1)}}).deliverAnswers()
	})
}
