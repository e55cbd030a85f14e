package metadata

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftnet"
)

// newFarMesh returns a leader, and a non-voter in another zone that is roundTrip away.
func newFarMesh(t testing.TB, roundTrip time.Duration, timing Timing) (m *testMesh, leader, far *testNode) {
	m = newMesh(t)
	m.timing, m.roundTrip, m.bounds = timing, roundTrip, defaultLimits()
	leader, far = m.add("centre"), m.add("site")
	m.settle(1)
	return m, leader, far
}

// A far node gets a backlog in few round trips, and then serves the newest tag.
func TestFarNodeCatchesUp(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const backlog, roundTrip = 2048, 150 * time.Millisecond
		timing := quick
		timing.Election, timing.Proof = 2*time.Second, waitTimeout
		m, leader, far := newFarMesh(t, roundTrip, timing)
		m.setPartition([]*testNode{leader}, []*testNode{far}, true)
		var pushed atomic.Int64
		var pushers sync.WaitGroup
		for range 64 {
			pushers.Go(func() {
				for i := pushed.Add(1); i <= backlog; i = pushed.Add(1) {
					if err := leader.push("app", "", int(i)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		pushers.Wait()
		must(t, leader.push("app", "latest", 0))
		appends, began := far.appends.Load(), time.Now()
		m.setPartition([]*testNode{leader}, []*testNode{far}, false)
		must(t, far.pull("app", "latest", 0))
		perTrip := backlog / (far.appends.Load() - appends)
		t.Logf("%d entries per round trip, %.0f entries/s", perTrip, backlog/time.Since(began).Seconds())
		if perTrip <= 2*raftnet.RaftBatchEntries {
			t.Errorf("%d entries per round trip", perTrip)
		}
	})
}

// BenchmarkFarNode pushes at a fixed rate for 20 s, while a client reads the newest tag at a far node.
// It fails on a stale read, or if the far node falls behind. It needs an idle machine.
func BenchmarkFarNode(b *testing.B) {
	for _, tc := range []struct {
		roundTrip time.Duration
		rate      int // entries per second
	}{{150 * time.Millisecond, 2000}, {600 * time.Millisecond, 500}} {
		b.Run(fmt.Sprintf("%v/%d", tc.roundTrip, tc.rate), func(b *testing.B) {
			const duration = 20 * time.Second
			_, leader, far := newFarMesh(b, tc.roundTrip, Timing{})
			var slowest time.Duration
			version := 0
			stop := repeatInBackground(b, 1, func(int) bool {
				version--
				err := leader.push("app", "latest", version)
				began := time.Now()
				if err == nil {
					err = far.pull("app", "latest", version)
				}
				if err != nil {
					b.Error(err)
				}
				slowest = max(slowest, time.Since(began))
				return err == nil
			})
			first, began := far.Applied(), time.Now()
			offered := tc.rate * 11 / 10 // the last pushes end after duration, so the exact rate would fall short
			pushAtRate(b, leader, offered, duration)
			pushedIn, last := time.Since(began), leader.Applied()
			stop()
			must(b, far.state.WaitApplied(b.Context(), last))
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(offered)*duration.Seconds()/pushedIn.Seconds(), "pushes/s")
			b.ReportMetric(float64(last-first)/pushedIn.Seconds(), "entries/s")
			b.ReportMetric(float64(slowest.Milliseconds()), "ms/slowest-read")
			if rate := float64(last-first) / pushedIn.Seconds(); rate < float64(tc.rate) {
				b.Errorf("this machine wrote only %.0f entries/s", rate)
			}
		})
	}
}

// pushAtRate pushes rate manifests per second through n for the given duration.
func pushAtRate(t testing.TB, n *testNode, rate int, duration time.Duration) {
	var next atomic.Int64
	var pushers sync.WaitGroup
	began, total := time.Now(), int64(rate)*int64(duration/time.Second)
	for range 256 {
		pushers.Go(func() {
			for i := next.Add(1); i <= total; i = next.Add(1) {
				time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(rate))))
				if err := n.push("load", "", int(i)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	pushers.Wait()
}
