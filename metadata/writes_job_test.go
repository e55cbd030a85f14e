package metadata

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestWhomAJobWaitsFor(t *testing.T) {
	t.Parallel()
	const lag = 2 * time.Second // of a request to a member in another zone
	for name, row := range map[string]struct {
		isOutcome          []bool // of each change
		waitsForOtherZones bool
	}{
		"a change":                   {[]bool{false}, true},
		"an outcome":                 {[]bool{true}, false},
		"a change before an outcome": {[]bool{false, true}, true},
		"a change after an outcome":  {[]bool{true, false}, true},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newMesh(t)
				m.addZones("aabb", 3)
				leader := m.leader()
				m.mu.Lock()
				m.lag = lag
				m.mu.Unlock()
				leader.cfg.Client.CloseIdleConnections()

				began := time.Now()
				ctx, await := leader.DeferWaitForMembers(t.Context())
				for i, isOutcome := range row.isOutcome {
					stepCtx, endStep := context.WithCancel(ctx)
					if isOutcome {
						stepCtx = WithOutcome(stepCtx)
					}
					_, err := leader.Change(stepCtx, "admin", Change{Key: "job", Value: []byte{'a' + byte(i)}})
					must(t, err)
					endStep()
				}
				await()

				if took := time.Since(began); (took >= lag) != row.waitsForOtherZones {
					t.Errorf("the job has taken %v; other zones answer after %v, and the wait for them should be %v", took, lag, row.waitsForOtherZones)
				}
				want := settingsOf(t, leader, "job")
				for _, n := range m.nodes {
					if got := settingsOf(t, n, "job"); n.zone == leader.zone && !slices.Equal(got, want) {
						t.Errorf("after the job, a member of the same zone has %q, want %q", got, want)
					}
				}
			})
		})
	}
}
