package metadata

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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

// answerTerms makes the members answer in the order of their IDs. Those without a term are silent, and
// meanwhile precedes each other answer.
func (n *scriptedNode) answerTerms(terms map[string]uint64, meanwhile condition) {
	n.answer = func(member string, _ *http.Request) (any, error) {
		time.Sleep(time.Duration(member[0]) * time.Millisecond)
		if terms[member] == 0 {
			return nil, errSilent
		}
		meanwhile.applyTo(n)
		return termMessage{terms[member]}, nil
	}
}

func TestWhenALeaderCallsItsStateCurrent(t *testing.T) {
	type terms = map[string]uint64
	all := terms{"b": 2, "c": 2, "d": 2}
	ofFive := script{voters: "abcde", leader: "a"}
	demoteC := func(n *scriptedNode) { must(n.t, n.raft.DemoteVoter("c", 0, 0).Error()) }
	leadAgain := func(n *scriptedNode) {
		loseLead(n)
		must(n.t, n.electSelf())
		time.Sleep(100 * time.Millisecond)
	}
	for name, row := range map[string]struct {
		script            script
		before, meanwhile condition
		terms             terms
		isCurrent         bool
	}{
		"the only voter":                {script: asSoleVoter, isCurrent: true},
		"before its election":           {script: script{voters: "a"}},
		"while its state lags":          {script: asSoleVoter, before: lagBehind},
		"on a read-only disk":           {script: asSoleVoter, before: turnReadOnly},
		"all voters confirm":            {script: asLeader, terms: all, isCurrent: true},
		"the last voter confirms":       {script: asLeader, terms: terms{"c": 2}, isCurrent: true},
		"the other one is behind":       {script: asLeader, terms: terms{"b": 1, "c": 2}, isCurrent: true},
		"the other one is ahead":        {script: asLeader, terms: terms{"b": 3, "c": 2}},
		"both are behind":               {script: asLeader, terms: terms{"b": 1, "c": 1}},
		"only a non-voter confirms":     {script: asLeader, terms: terms{"d": 2}},
		"one of two voters":             {script: script{voters: "ab", leader: "a"}},
		"three of five voters":          {script: ofFive, terms: terms{"d": 2, "e": 2}, isCurrent: true},
		"two of five voters":            {script: ofFive, terms: terms{"b": 2}},
		"nothing of its term committed": {script: script{voters: "abc", leader: "a", isUncommitted: true}, terms: all},
		"a lagging leader of three":     {script: asLeader, terms: all, before: lagBehind},
		"an old copy":                   {script: asSoleVoter, before: markOutdated},
		"the voters change meanwhile":   {script: asLeader, terms: terms{"b": 2}, meanwhile: demoteC},
		"it loses the lead meanwhile":   {script: asLeader, terms: terms{"b": 2}, meanwhile: loseLead},
		"and leads a later term":        {script: asLeader, terms: terms{"b": 2}, meanwhile: leadAgain},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.before.applyTo(n)
			n.answerTerms(row.terms, row.meanwhile)

			err := n.catchUpOnce(t.Context())

			if (err == nil) != row.isCurrent || n.Proven() != row.isCurrent {
				t.Errorf("catching up gives %v, and proven is %t; want current: %t", err, n.Proven(), row.isCurrent)
			}
		})
	}
}

func TestOnlyACaughtUpSoleVoterReadsWithoutARound(t *testing.T) {
	for name, row := range map[string]struct {
		script                      script
		change                      condition
		isCurrent, isCaughtUpLeader bool
	}{
		"the only voter":       {script: asSoleVoter, isCurrent: true, isCaughtUpLeader: true},
		"before its election":  {script: script{voters: "a"}},
		"while its state lags": {script: asSoleVoter, change: lagBehind},
		"on a read-only disk":  {script: asSoleVoter, change: turnReadOnly, isCaughtUpLeader: true},
		"a leader of three":    {script: asLeader, isCaughtUpLeader: true},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)

			if got := n.isCurrentAsSoleVoter(); got != row.isCurrent || n.Proven() != row.isCurrent {
				t.Errorf("current is %t, and proven is %t; want %t", got, n.Proven(), row.isCurrent)
			}
			if rounds := n.readRounds.Load(); row.isCurrent && rounds != 1 {
				t.Errorf("%d rounds are counted, want 1", rounds)
			}
			if got := n.isCaughtUpLeader(); got != row.isCaughtUpLeader {
				t.Errorf("it may change the voters: %t, want %t", got, row.isCaughtUpLeader)
			}
		})
	}
}

func TestFollowerIsCurrentOnceItHasTheLeadersIndex(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		for _, lag := range []uint64{1, 0} {
			n.answer = func(string, *http.Request) (any, error) { return indexMessage{n.Applied() + lag}, nil }
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()

			if err := n.catchUpOnce(ctx); (err == nil) != (lag == 0) || n.Proven() != (lag == 0) {
				t.Errorf("%d entries behind, catching up gives %v, and proven is %t; want success only without a lag", lag, err, n.Proven())
			}
		}
	})
}

// A replica waits for the read index, and learns of the commit of a barrier only later.
func TestReadIndexIsTheLastCommittedCommand(t *testing.T) {
	asLeader.run(t, "leader", func(t *testing.T, n *scriptedNode) {
		n.answerTerms(map[string]uint64{"b": 2}, nil)
		expect := func(when string, want uint64) {
			must(t, n.barrier().Error())
			checked, err := n.leaderReadIndex(t.Context())
			if confirmed, _ := n.readIndexConfirmedBy("b", 2); checked != want || confirmed != want {
				t.Errorf("%s, the read index is %d, %v, and for a voter %d; want %d", when, checked, err, confirmed, want)
			}
		}

		expect("with all commands in the snapshot", n.Applied())
		lagBehind(n)
		expect("with a command that is not applied yet", n.raft.LastIndex())
	})
}

func TestAskerAndLeaderMustBeAMajority(t *testing.T) {
	for name, row := range map[string]struct {
		script script
		change condition
		asker  string
		term   uint64
		want   bool
	}{
		"a voter":               {script: asLeader, asker: "b", term: 2, want: true},
		"of an earlier term":    {script: asLeader, asker: "b", term: 1},
		"of a later term":       {script: asLeader, asker: "b", term: 3},
		"a non-voter":           {script: asLeader, asker: "d", term: 2},
		"the leader itself":     {script: asLeader, asker: "a", term: 2},
		"one of four voters":    {script: script{voters: "abcd", leader: "a"}, asker: "b", term: 2},
		"at a read-only leader": {script: asLeader, change: turnReadOnly, asker: "b", term: 2},
		"at a follower":         {script: asFollower, asker: "c", term: 2},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			row.change.applyTo(n)
			if _, got := n.readIndexConfirmedBy(row.asker, row.term); got != row.want {
				t.Errorf("confirmed is %t, want %t", got, row.want)
			}
		})
	}
}

// A demotion is checked against the voters that would remain.
func TestQuorumCheckNeedsARunningVoter(t *testing.T) {
	asLeader.run(t, "leader", func(t *testing.T, n *scriptedNode) {
		n.answerTerms(map[string]uint64{"b": 2, "c": 2}, nil)
		for voters, want := range map[string]error{"a": nil, "ab": nil, "bc": errNotLeader} {
			if err := n.confirmTermWithQuorum(t.Context(), 2, strings.Split(voters, "")); !errors.Is(err, want) {
				t.Errorf("the voters %s give %v, want %v", voters, err, want)
			}
		}

		// On a query stream, a voter that abstains sends its term beside the error.
		n.termBatcherFor("b").run = func(context.Context) (uint64, error) { return 2, errAbstaining }
		if err := n.confirmTermWithQuorum(t.Context(), 2, []string{"a", "b"}); !errors.Is(err, errAbstaining) {
			t.Errorf("an abstaining voter gives %v, want its refusal", err)
		}

		n.tasks.Close()
		if err := n.confirmTermWithQuorum(t.Context(), 2, []string{"a", "b"}); !errors.Is(err, errClosed) {
			t.Errorf("a stopping node gives %v, want %v", err, errClosed)
		}
	})
}

// The change comes while the leader searches its log for the last command.
func TestReadWithoutARoundNoticesAChangeMeanwhile(t *testing.T) {
	promoteB := func(n *scriptedNode) { must(n.t, n.raft.AddVoter("b", "b", 0, 0).Error()) }
	beginOwnDemotion := func(n *scriptedNode) {
		n.raft.DemoteVoter("a", 0, 0)
		synctest.Wait()
	}
	for name, row := range map[string]struct {
		script    script
		meanwhile condition
	}{
		"the only voter loses the lead": {script: asSoleVoter, meanwhile: loseLead},
		"another member gets a vote":    {script: asSoleVoter, meanwhile: promoteB},
		"a leader loses the lead":       {script: asLeader, meanwhile: loseLead},
		"a leader loses its vote":       {script: asLeader, meanwhile: beginOwnDemotion},
	} {
		row.script.run(t, name, func(t *testing.T, n *scriptedNode) {
			n.logs.WAL = &faultyWAL{WAL: n.logs.WAL, meanwhile: func() { row.meanwhile(n) }}

			var isConfirmed bool
			if row.script == asSoleVoter {
				isConfirmed = n.isCurrentAsSoleVoter()
			} else {
				_, isConfirmed = n.readIndexConfirmedBy("b", 2)
			}

			if rounds := n.readRounds.Load(); isConfirmed || rounds != 0 {
				t.Errorf("the read is confirmed: %t, after %d rounds; want its round still to come", isConfirmed, rounds)
			}
		})
	}
}

func TestLeadCanEndWithinItsTerm(t *testing.T) {
	asLeader.run(t, "leader", func(t *testing.T, n *scriptedNode) {
		must(t, n.raft.DemoteVoter("a", 0, 0).Error())
		synctest.Wait()

		if n.isLeaderInTerm(2) || n.isCaughtUpLeader() {
			t.Errorf("a demoted node in term %d still acts as the leader of term 2, want it not to", n.raft.CurrentTerm())
		}
	})
}

// The leader counts that term as a vote of confidence, which a node that has lost entries must not give.
func TestWhoAddsItsTermToAReadIndexQuery(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		near, far := net.Pipe()
		defer near.Close()
		stream := &queryStream{conn: near, waiting: map[uint64]chan queryAnswer{}}
		n.queryStreams.set(streamKey{"b", queryReadIndex}, stream)
		go stream.deliverAnswers()

		// The leader answers with the term that it has got, after a second.
		go func() {
			var query [querySize]byte
			for _, err := io.ReadFull(far, query[:]); err == nil; _, err = io.ReadFull(far, query[:]) {
				answer := encodeAnswer(binary.BigEndian.Uint64(query[:]), binary.BigEndian.Uint64(query[9:]), nil)
				time.AfterFunc(time.Second, func() { _, _ = far.Write(answer) })
			}
		}()

		for marker, want := range map[*resyncMarker]uint64{nil: 2, {}: 0} {
			n.resync.Store(marker)
			began := time.Now()
			if got, err := n.requestReadIndex(t.Context()); got.index != want || !got.began.Equal(began) || err != nil {
				t.Errorf("with the resync %v the query gives %+v, %v; want the term %d, and the time of its start", marker, got, err, want)
			}
		}

		if rounds := n.readRounds.Load(); rounds != 2 {
			t.Errorf("%d rounds are counted, want 2", rounds)
		}

		for _, leader := range []string{"", "b"} {
			time.AfterFunc(time.Millisecond, func() { n.leaderWatchers.Notify(leader) })
			if _, err := n.requestReadIndex(t.Context()); err != nil {
				t.Errorf("a query of b during which the leader becomes %q gives %v, want its answer", leader, err)
			}
		}

		time.AfterFunc(time.Millisecond, func() { n.leaderWatchers.Notify("c") })
		if _, err := n.requestReadIndex(t.Context()); !errors.Is(err, context.Canceled) {
			t.Errorf("a query of a replaced leader gives %v, want it cancelled", err)
		}
		time.Sleep(time.Second)
	})
}
