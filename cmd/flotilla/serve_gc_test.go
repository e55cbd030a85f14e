package main

import (
	"testing"
	"time"
)

func TestChooseGCPercent(t *testing.T) {
	for liveMiB, want := range map[uint64]int{0: 200, 16: 200, 20: 160, 28: 100, 40: 80, 500: 60} {
		if got := chooseGCPercent(liveMiB<<20, 0); got != want {
			t.Errorf("with %d MiB live: got %d %%, want %d %%", liveMiB, got, want)
		}
	}
	if got := chooseGCPercent(140<<20, 25<<20); got != 80 {
		t.Errorf("with thousands of connections: got %d %%, want 80 %%", got)
	}
}

func TestBurstDetector(t *testing.T) {
	var bursts burstDetector
	var stats memoryStats
	now := time.Now()
	for _, step := range []struct {
		name                   string
		delay                  time.Duration
		stackMiB, allocatedMiB uint64
		want                   bool
	}{
		{"few connections are busy", time.Second, 1, 100, false},
		{"thousands of sites poll", time.Second, 25, 1, false},
		{"a change wakes them", time.Second, 25, 20, true},
		{"a pause", burstCooldown - time.Second, 25, 1, true},
		{"the cooldown ends", time.Second, 25, 1, false},
	} {
		now = now.Add(step.delay)
		stats.stacks, stats.allocated = step.stackMiB<<20, stats.allocated+step.allocatedMiB<<20
		if got := bursts.isInBurst(stats, now); got != step.want {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}
