package metadata

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestRoundTripsOfWritesAtTheLeader(t *testing.T) {
	t.Parallel()
	const writes = 10
	change := func(ctx context.Context, t *testing.T, n *testNode, i int) {
		_, err := n.Change(ctx, "admin", Change{Key: "job", Value: fmt.Append(nil, i)})
		must(t, err)
	}
	for name, row := range map[string]struct {
		write func(t *testing.T, leader *testNode)
		limit float64
	}{
		"one after another": {limit: 1.2 * writes, write: func(t *testing.T, leader *testNode) {
			for range writes {
				must(t, leader.advanceLogTime(t.Context()))
			}
		}},
		"a burst": {limit: 1.5, write: func(t *testing.T, leader *testNode) {
			var burst sync.WaitGroup
			for range writes {
				burst.Go(func() {
					if err := leader.advanceLogTime(t.Context()); err != nil {
						t.Error(err)
					}
				})
				time.Sleep(500 * time.Microsecond)
			}
			burst.Wait()
		}},
		"a job that computes, with one wait for the members": {limit: 1.2*writes + 3, write: func(t *testing.T, leader *testNode) {
			ctx, await := leader.DeferWaitForMembers(t.Context())
			for i := range writes {
				time.Sleep(7 * time.Millisecond) // longer than a request with a barrier waits for the next entry
				change(ctx, t, leader, i+1)
			}
			await()

			for _, n := range leader.mesh.nodes {
				if got := settingsOf(t, n, "job"); !slices.Equal(got, []string{"job=10"}) {
					t.Errorf("after the wait, %s has %q, want the last change", n.id, got)
				}
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newMesh(t)
				m.roundTrip = 100 * time.Millisecond
				m.timing = Timing{}
				m.addZones("abc", 3)
				leader := m.leader()

				// Each link has a connection afterwards, and carries no request.
				change(t.Context(), t, leader, 0)
				time.Sleep(2 * m.roundTrip)

				began := time.Now()
				row.write(t, leader)
				took := float64(time.Since(began)) / float64(m.roundTrip)
				t.Logf("%.1f round trips", took)
				if took > row.limit {
					t.Errorf("the writes have taken %.1f round trips, want at most %.1f", took, row.limit)
				}
			})
		})
	}
}
