package metadata

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// Whoever comes while a round runs shares the next one, never that one.
func TestRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := new(taskGroup)
		var n int
		begin, end := make(chan int), make(chan struct{})
		r := &callBatcher[int]{tasks: own, timeout: func() time.Duration { return time.Hour }, run: func(context.Context) (int, error) {
			n++
			begin <- n
			<-end
			return n, nil
		}}
		var mu sync.Mutex
		got := make(map[int]int)
		var callers sync.WaitGroup
		join := func() {
			callers.Go(func() {
				v, err := r.awaitNext(t.Context())
				if err != nil {
					t.Error(err)
				}
				mu.Lock()
				defer mu.Unlock()
				got[v]++
			})
			synctest.Wait()
		}
		join()
		<-begin // round 1 has begun
		join()
		join()
		join()
		end <- struct{}{}
		<-begin
		join()
		end <- struct{}{}
		<-begin
		end <- struct{}{}
		callers.Wait()
		if got[1] != 1 || got[2] != 3 || got[3] != 1 || n != 3 {
			t.Errorf("%v callers by round", got)
		}

		join2, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		left := make(chan error, 1)
		go func() { _, err := r.awaitNext(join2); left <- err }()
		<-begin
		if err := <-left; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a caller that gave up: %v", err)
		}
		end <- struct{}{}
		own.Close()
		if _, err := r.awaitNext(t.Context()); !errors.Is(err, errClosed) {
			t.Errorf("after the end: %v", err)
		}
	})
}

// One round serves every read that waits for it.
func TestRoundsAreShared(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		n := m.follower()
		must(t, n.push("r", "x", 1))
		before := n.Status().ReadRounds
		const readers, each = 32, 20
		var wg sync.WaitGroup
		for range readers {
			wg.Go(func() {
				for range each {
					if err := n.pull("r", "x", 1); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		if rounds := n.Status().ReadRounds - before; rounds >= readers*each/2 {
			t.Errorf("%d rounds for %d reads", rounds, readers*each)
		}
	})
}

// What a leader counts: voters that say its term after it asked.
func TestAskVoters(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		leader := m.leader()
		ctx := context.Background()
		voters, _ := leader.votersAndNonVoters()
		term := leader.raft.CurrentTerm()
		for _, tc := range []struct {
			name   string
			term   uint64
			voters []string
			ok     bool
		}{
			{"all of three", term, voters, true},
			{"an earlier term", term - 1, voters, false},
			{"a term that nobody knows yet", term + 1, voters, false},
			{"alone", term, []string{leader.id}, true},
			{"not a voter itself", term, []string{"x", "y", "z"}, false},
			{"itself and one of three", term, []string{leader.id, m.follower().id, "x"}, true},
			{"itself alone of three", term, []string{leader.id, "x", "y"}, false},
			{"itself and one of five", term, []string{leader.id, m.follower().id, "x", "y", "z"}, false},
		} {
			simnet.RunRow(t, tc.name, func(t *testing.T) {
				if err := leader.confirmTermWithQuorum(ctx, tc.term, tc.voters); (err == nil) != tc.ok {
					t.Errorf("%v", err)
				}
			})
		}
	})
}

// A read by tag over a link on which a new connection takes longer than a proof
// in one zone may is fresh all the same.
func TestFreshOverSatellite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.timing.Proof, m.timing.Far = 200*time.Millisecond, waitTimeout
		for range 3 {
			m.add("hq")
		}
		ship := m.add("ship")
		m.settle(3)
		must(t, m.leader().push("r", "x", 1))
		eventually(t, "the name on the ship", func() error { return ship.pull("r", "x", 1) })
		m.mu.Lock()
		m.lag = 2 * m.timing.Proof
		m.mu.Unlock()
		ship.dropQueryStreams()
		ship.cfg.Client.CloseIdleConnections()
		must(t, ship.pull("r", "x", 1))
	})
}

// TestWaitsForLostLeader checks that a slow read of a tag names the leader that was lost, and that a
// write with an unknown outcome does not hold up a node that is stopping.
func TestWaitsForLostLeader(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		must(t, m.leader().push("r", "x", 1))
		follower, leader := m.follower(), m.leader()
		must(t, follower.pull("r", "x", 1))
		leader.isStopping.Store(true)
		m.setPartition(m.running(), m.running(), true)
		began := time.Now()
		if err := leader.push("r", "y", 2); err == nil || time.Since(began) > waitTimeout {
			t.Errorf("the write ended after %v with %v", time.Since(began), err)
		}
		eventually(t, "the report of a slow read", func() error {
			_ = follower.pull("r", "x", 1) // only its wait matters
			if follower.awaitedLeader.Load() != leader.id {
				return errors.New("the lost leader was not reported")
			}
			return nil
		})
	})
}

// A leader hears from its voters over a satellite, and between two heartbeats,
// before its lease ends.
func TestLeaseOverSatellite(t *testing.T) {
	const roundTrip = 600 * time.Millisecond
	c := &Catalog{cfg: Config{ID: "a", Timing: Timing{}.withDefaults()}, limits: defaultLimits()}
	conf := c.raftConfig()
	if err := raft.ValidateConfig(conf); err != nil {
		t.Error(err)
	}
	// Raft pauses for a tenth of its timeout, or up to twice that.
	if pause := conf.HeartbeatTimeout / 5; conf.LeaderLeaseTimeout < roundTrip+pause {
		t.Errorf("a lease of %v, and up to %v between two answers", conf.LeaderLeaseTimeout, roundTrip+pause)
	}
}
