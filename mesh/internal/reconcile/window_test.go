package reconcile

import (
	"runtime/debug"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The test sets the memory limit of the process, so it does not run in parallel.
func TestWindowLimitsBytesInFlight(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const quick, ample = 100 * time.Millisecond, 1 << 30
	for name, row := range map[string]struct {
		otherZone    string
		size, memory int64
		took         time.Duration
		want         int64
	}{
		"tiny blobs":      {"b", 1 << 10, ample, quick, maxSmallCopies},
		"medium blobs":    {"b", 256 << 10, ample, quick, 16},
		"large blobs":     {"b", 1 << 30, ample, quick, MaxLargeCopies},
		"unknown sizes":   {"b", -1, ample, quick, MaxLargeCopies},
		"a busy link":     {"b", 1 << 10, ample, quickCopyTime, MaxLargeCopies},
		"a small machine": {"b", 1 << 10, 128 << 20, quick, 16},
		"one zone":        {"a", 1 << 10, ample, quick, MaxLargeCopies},
	} {
		synctest.Test(t, func(t *testing.T) {
			debug.SetMemoryLimit(row.memory)
			window := newFakeMesh(t, 2, "a", row.otherZone).nodes[0].newCopyWindow()
			var running atomic.Int64
			var most int64
			for range 300 {
				err := window.start(t.Context(), row.size, func() bool {
					running.Add(1)
					defer running.Add(-1)
					time.Sleep(row.took)
					return true
				})
				if err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				most = max(most, running.Load())
			}
			window.wait()
			if most != row.want {
				t.Errorf("%s: %d copies ran at once; want %d", name, most, row.want)
			}
		})
	}
}
