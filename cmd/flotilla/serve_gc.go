package main

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	maxGCPercent = 200

	// A burst is work for thousands of connections at once, as when edge sites enrol or learn of a change.
	// It lasts until the process has allocated less than burstBytesPerSecond for burstCooldown.
	burstStackBytes     = 16 << 20
	burstBytesPerSecond = 8 << 20
	burstCooldown       = 45 * time.Second
)

// memoryStats holds the runtime's figures, in bytes.
type memoryStats struct {
	heap, stacks uint64 // live at the last collection
	allocated    uint64 // since the process started
}

func readMemoryStats() memoryStats {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(samples)
	return memoryStats{samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()}
}

// chooseGCPercent returns how far the heap may grow beyond its live size. That size is usually a few MiB,
// so Go's default of 100 collects about 30 times per second under manifest requests; halving that saves
// an eighth of their CPU time. With many images or thousands of sites, collections are rare and memory
// matters more. Large stacks mean many connections, whose state is slow to scan, so they get one step more.
func chooseGCPercent(heapBytes, stackBytes uint64) int {
	const headroom, step, largeStacks = 32 << 20, 20, 4 << 20
	minPercent := uint64(60)
	if stackBytes >= largeStacks {
		minPercent += step
	}
	percent := 100 * headroom / max(heapBytes+stackBytes, 1)
	return int(min(max(percent/step*step, minPercent), maxGCPercent))
}

// burstDetector tells from samples that are a second apart whether a burst is going on.
type burstDetector struct {
	allocated uint64
	endsAt    time.Time
}

func (d *burstDetector) isInBurst(stats memoryStats, now time.Time) bool {
	if stats.stacks >= burstStackBytes && stats.allocated-d.allocated >= burstBytesPerSecond {
		d.endsAt = now.Add(burstCooldown)
	}
	d.allocated = stats.allocated
	return now.Before(d.endsAt)
}

// tuneGC applies chooseGCPercent until stop is called. A burst gets maxGCPercent, because collections
// would take a tenth of its CPU time; the operating system gets that memory back afterwards. GOGC in the
// environment takes precedence.
func tuneGC() (stop func()) {
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	stopped := make(chan struct{})
	var tuning sync.WaitGroup
	tuning.Go(func() {
		var bursts burstDetector
		for current, wasInBurst := 0, false; ; {
			stats := readMemoryStats()
			percent, isInBurst := chooseGCPercent(stats.heap, stats.stacks), bursts.isInBurst(stats, time.Now())
			if isInBurst {
				percent = maxGCPercent
			} else if wasInBurst {
				debug.FreeOSMemory()
			}
			if percent != current { // a change stops all goroutines
				debug.SetGCPercent(percent)
			}
			current, wasInBurst = percent, isInBurst
			select {
			case <-stopped:
				return
			case <-time.After(time.Second):
			}
		}
	})
	return func() {
		close(stopped)
		tuning.Wait()
	}
}
