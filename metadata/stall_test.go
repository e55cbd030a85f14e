package metadata

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// stallAppends blocks the appends of these nodes until resume is called.
func stallAppends(nodes ...*testNode) (resume func()) {
	resumed := make(chan struct{})
	for _, n := range nodes {
		n.logFaults.appendGate.Store(&resumed)
	}
	return sync.OnceFunc(func() { close(resumed) })
}

func TestStalledVotersServeAndReturn(t *testing.T) {
	t.Parallel()
	for name, choose := range map[string]func(*testMesh) []*testNode{
		"leader":   func(m *testMesh) []*testNode { return []*testNode{m.leader()} },
		"follower": func(m *testMesh) []*testNode { return []*testNode{m.follower()} },
		"all":      (*testMesh).running,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newSettledMesh(t, 3, 3)
				leader := m.leader()
				must(t, leader.push("r", "before", 1))
				for _, n := range m.running() {
					must(t, n.pull("r", "before", 1))
				}
				stalled := choose(m)
				var pushing sync.WaitGroup
				defer pushing.Wait()
				resume := stallAppends(stalled...)
				defer resume()
				pushing.Go(func() { _ = leader.push("r", "stuck", 2) })
				for began := time.Now(); time.Since(began) < 40*time.Second; time.Sleep(time.Second) {
					for _, n := range m.running() {
						_, err := n.Manifest(t.Context(), "r", oci.Reference{Tag: "before"}) // it may be marked as stale
						must(t, err)
					}
				}
				for _, n := range m.running() {
					if !slices.Contains(stalled, n) {
						must(t, n.push("r", "during", 3))
					} else if s := n.Status(); s.Leader != "" || s.State == "leader" {
						t.Errorf("the stalled %s is a %s with the leader %q", n.id, s.State, s.Leader)
					}
				}
				if n := stalled[0]; len(stalled) == 1 { // the status of every node waits for this answer
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					must(t, n.WaitApplied(ctx, n.Applied()))
					if err := n.WaitApplied(ctx, n.Applied()+1); err == nil || ctx.Err() != nil {
						t.Errorf("the stalled %s answers a wait for the next entry with %v; want an error at once", n.id, err)
					}
				}
				resume()
				for i, n := range m.running() {
					eventually(t, "a push after the stall", func() error { return n.push("r", fmt.Sprint("after", i), 4) })
				}
				m.settle(3)
				m.wantEqualReplicas(t)
			})
		})
	}
}
