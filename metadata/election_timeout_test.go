package metadata

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// After a power cut, the voters need longer to store a vote than two election timeouts last. A
// push that arrives meanwhile waits for the result.
func TestElectionWithSlowSyncs(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name            string
		returning, slow int
	}{
		{"three slow voters", 3, 3},
		{"a slow voter and a fast one", 2, 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				must(t, m.leader().push("app", "v1", 1))
				for _, n := range m.nodes {
					must(t, n.pull("app", "v1", 1))
				}
				for _, n := range m.nodes {
					n.stop()
				}
				for i, n := range m.nodes[:row.returning] {
					if i < row.slow {
						n.logFaults.stableDelay.Store(int64(quick.Election * 3 / 4))
					}
					n.start(nil)
				}
				must(t, m.nodes[0].push("app", "v2", 2))
			})
		})
	}
}

func TestElectionTimeout(t *testing.T) {
	const least = 1500 * time.Millisecond
	for _, row := range []struct {
		name               string
		write, reply, want time.Duration
	}{
		{"SSD", 2 * time.Millisecond, 10 * time.Millisecond, least},
		{"hard disk, and a voter behind a satellite", 40 * time.Millisecond, 700 * time.Millisecond, least},
		{"syncs of 1 s", 2 * time.Second, 0, 15 * time.Second},
		{"syncs of 1 s at the voter", 0, 6 * time.Second, 7500 * time.Millisecond},
		{"a stall", time.Minute, 0, maxElectionStretch * least},
	} {
		v := voteDurations{write: row.write, reply: row.reply}
		if got := v.electionTimeout(least); got != row.want {
			t.Errorf("%s: %v, want %v", row.name, got, row.want)
		}
	}
}

// One stalled write does not slow down the next failover.
func TestElectionTimeoutRecovers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		n.observeStableWrite(time.Minute)
		if got := n.raft.ReloadableConfig(); got.ElectionTimeout != maxElectionStretch*quick.Election || got.HeartbeatTimeout != quick.Election {
			t.Errorf("after a stall: %+v", got)
		}
		n.observeAppend(time.Millisecond)
		if got := n.raft.ReloadableConfig().ElectionTimeout; got != quick.Election {
			t.Errorf("after a fast append: %v", got)
		}
	})
}

// Raft shows the new state first, and only later sets the time of its last contact. A write that looked in between would fail.
func TestALeaderThatStepsDownWaitsForTheElection(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		leader, successor := m.leader(), votingFollower(m)
		time.Sleep(2 * leader.leaderWaitTimeout())

		givesUp := make(chan bool, 1)
		observer := raft.NewObserver(nil, false, func(o *raft.Observation) bool {
			if o.Data == raft.Follower {
				givesUp <- leader.isElectionOverdue() || leader.isLeaderUnreachable()
			}
			return false
		})
		leader.raft.RegisterObserver(observer)
		defer leader.raft.DeregisterObserver(observer)

		must(t, leader.transferLeadership(t.Context(), []string{successor.id}))

		if <-givesUp {
			t.Error("right after a handover, reads or writes give up on finding a leader")
		}
	})
}
