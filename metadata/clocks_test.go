package metadata

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestClocks: every member learns whose clock is wrong, that one included.
func TestClocks(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 4, 3)
		ids := []string{"nobody"}
		for _, n := range m.nodes {
			ids = append(ids, n.id)
		}
		for _, row := range []struct {
			name  string
			wrong int // of nodes
			by    time.Duration
		}{
			{"all agree", 0, 0},
			{"one is ahead", 0, 90 * time.Second},
			{"one is behind", 2, -24 * time.Hour},
			{"the last to join", 3, 48 * time.Hour},
		} {
			simnet.RunRow(t, row.name, func(t *testing.T) {
				m.nodes[row.wrong].skew.Add(int64(row.by))
				defer m.nodes[row.wrong].skew.Add(-int64(row.by))
				for _, n := range m.nodes {
					got := n.Clocks(context.Background(), ids)
					if len(got) != len(m.nodes) {
						t.Errorf("%s knows %v", n.id, got)
					}
					for i, o := range m.nodes {
						want := time.Duration(0)
						if i == row.wrong {
							want = row.by
						}
						if off := got[o.id] - want; off.Abs() > 10*time.Second {
							t.Errorf("%s says that %s is %v ahead, want %v", n.id, o.id, got[o.id], want)
						}
					}
				}
			})
		}
		n := m.nodes[0]
		m.setPartition([]*testNode{n}, m.nodes[1:], true)
		if got := n.Clocks(context.Background(), ids); len(got) > 1 {
			t.Errorf("alone it knows %v", got)
		}
		if got := n.Clocks(context.Background(), slices.Clone(ids[:1])); len(got) > 0 {
			t.Errorf("of nobody it knows %v", got)
		}
	})
}

// A lone node that boots years ahead takes writes, but log time follows only a clock that stays there.
func TestBootYearsAhead(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newMesh(t).add("z")
		n.skew.Store(int64(10 * maxClockLeap))
		must(t, n.push("app", "v1", 1))
		if ahead := time.Until(n.LogTime()); ahead > time.Hour || n.verifyClock(t.Context()) == nil {
			t.Fatalf("the clock is trusted, or log time is %v ahead", ahead)
		}
		earlier := time.Now().Add(-leapDelay)
		n.clock.leapSeenAt.Store(&earlier)
		must(t, n.verifyClock(t.Context()))
		must(t, n.push("app", "v2", 2))
		if ahead := time.Until(n.LogTime()); ahead < 9*maxClockLeap {
			t.Errorf("after an hour, log time is only %v ahead", ahead)
		}
	})
}

// The first write after a pause has the voters check the leader's clock. Its client may be gone by then.
func TestCanceledWriteDoesNotStallLogTime(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSettledMesh(t, 3, 3)
		for _, n := range m.nodes {
			n.skew.Store(int64(2 * time.Hour))
		}
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if ahead := time.Until(m.leader().commandTimestamp(canceled)); ahead < time.Hour {
			t.Errorf("the command is dated %v ahead, but all clocks are 2 h ahead", ahead)
		}
	})
}

// Voters that did not answer are asked again before log time lags by more than it does on an idle mesh.
func TestClockRecheckDelay(t *testing.T) {
	for linkAge, want := range map[time.Duration]time.Duration{24 * time.Hour: time.Minute, 24 * time.Second: time.Second} {
		if got := (Timing{LinkAge: linkAge}).clockRecheckDelay(); got != want {
			t.Errorf("links that last %v: %v, want %v", linkAge, got, want)
		}
	}
}

// The number of voters is even while one is being added or removed.
func TestHalfOfTheVotersCannotConfirmAClock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newSmallMesh(t)
		m.add("z")
		m.add("z")
		m.settle(1)

		leader := m.leader()
		for _, server := range leader.raft.GetConfiguration().Configuration().Servers {
			must(t, leader.raft.AddVoter(server.ID, server.Address, 0, 0).Error())
		}
		must(t, leader.verifyClock(t.Context()))

		leader.skew.Add(int64(2 * maxClockSkew))
		if err := leader.verifyClock(t.Context()); err == nil {
			t.Error("a clock that the second of two voters contradicts is confirmed, want an error")
		}
	})
}

func TestClockQuorumWaitsLongerForARemoteVoter(t *testing.T) {
	t.Parallel()
	asLeader.run(t, "slow answers", func(t *testing.T, n *scriptedNode) {
		n.trans.SetZones(map[string]string{"a": "z", "b": "far", "c": "far"})
		n.cfg.Timing.Proof = time.Second
		n.cfg.Timing.Far = 3 * time.Second
		n.answer = func(_ string, r *http.Request) (any, error) {
			select {
			case <-time.After(2 * time.Second):
				return clockMessage{Now: n.cfg.Now().UnixNano()}, nil
			case <-r.Context().Done():
				return nil, errSilent
			}
		}

		if err := n.checkClockQuorum(t.Context(), n.cfg.Now()); err != nil {
			t.Errorf("with remote voters that answer after 2 of 3 seconds: got %v, want the clock confirmed", err)
		}
	})
}

func TestClosingNodeConfirmsNoClock(t *testing.T) {
	t.Parallel()
	asLeader.run(t, "leader", func(t *testing.T, n *scriptedNode) {
		n.tasks.Close()

		if err := n.checkClockQuorum(t.Context(), n.cfg.Now()); !errors.Is(err, errClosed) {
			t.Errorf("checking the clock during Close: got %v, want %v", err, errClosed)
		}
	})
}
