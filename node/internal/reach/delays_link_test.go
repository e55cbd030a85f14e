package reach

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// dialWithLoss waits as TCP does if this percentage of its attempts fails.
func dialWithLoss(ctx context.Context, percent int) (net.Conn, error) {
	for timeout := time.Second; rand.IntN(100) < percent; timeout *= 2 {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(timeout):
		}
	}
	conn, _ := net.Pipe()
	return conn, nil
}

func TestLossIsAttributedToItsMember(t *testing.T) {
	for _, row := range []struct {
		name       string
		ab, ac, bc int // percentage of the probes that each link loses
		want       string
	}{
		{"a fifth of the packets", 36, 36, 0, "a"},
		{"a third of the packets", 58, 58, 0, "a"},
		{"all links alike", 36, 36, 36, ""},
		{"little loss", 2, 2, 0, ""},
		{"one link", 36, 0, 0, ""},
		{"a silent member", 100, 100, 0, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			loss := map[string]int{"ab": row.ab, "ac": row.ac, "bc": row.bc}
			mesh := &testMesh{monitors: map[string]*Monitor{}}
			var probes atomic.Int64
			for id := range strings.FieldsSeq("a b c") {
				mesh.members = append(mesh.members, Member{ID: id, IsVoter: true, IsUp: true})
				mesh.monitors[id] = New(Config{
					ID: id, Timing: DefaultTiming(), Log: slog.New(slog.DiscardHandler),
					Resolve:   func(id string) (string, bool) { return id, true },
					Handshake: func(context.Context, net.Conn, int) error { return nil },
					DialHTTP:  func(context.Context, string) (net.Conn, error) { return nil, errNoAddress },
					DialTCP: func(ctx context.Context, to, _ string) (net.Conn, error) {
						probes.Add(1)
						return dialWithLoss(ctx, loss[min(id, to)+max(id, to)])
					},
				})
			}
			var running sync.WaitGroup
			t.Cleanup(running.Wait)
			for id, m := range mesh.monitors {
				running.Go(func() { m.Run(t.Context(), mesh.current, testGossip{mesh, id}) })
			}
			slowSeconds := map[string]int{}
			for range 60 {
				time.Sleep(time.Second)
				for id, m := range mesh.monitors {
					m.ObserveLogWrite(time.Millisecond)
					if m.IsSlow() {
						slowSeconds[id]++
					}
				}
			}
			for id := range mesh.monitors {
				if wouldHandOver := slowSeconds[id] >= 8; wouldHandOver != (id == row.want) {
					t.Errorf("%s: %s was slow for %d s", row.name, id, slowSeconds[id])
				}
			}
			if row.want != "" { // a slow member keeps probing
				return
			}
			time.Sleep(2 * lossyActiveSamples * time.Second)
			probes.Store(0)
			time.Sleep(time.Minute)
			if perNode := probes.Load() / 3; perNode > 2*burstProbes {
				t.Errorf("%s: %d probes of each node in an idle minute", row.name, perNode)
			}
		})
	}
}

func TestQueueInsideAZoneIsSlow(t *testing.T) {
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		took, kernel, distance time.Duration
		isSameZone, isSlow     bool
	}{
		"a saturated link":      {100 * ms, 100 * ms, ms, true, true},
		"a short queue":         {20 * ms, 20 * ms, ms, true, false},
		"a busy CPU":            {100 * ms, ms, ms, true, false},
		"a distant member":      {100 * ms, 100 * ms, 95 * ms, true, false},
		"a queue between zones": {200 * ms, 200 * ms, 20 * ms, false, false},
	} {
		if delay := rateProbe(row.took, row.kernel, row.distance, row.isSameZone); (delay >= minOutlierDelay) != row.isSlow {
			t.Errorf("%s: %v", name, delay)
		}
	}
}
