package backoff

import (
	"strconv"
	"testing"
	"time"
)

func TestCallsDuringAnOutage(t *testing.T) {
	const tick = 5 * time.Second
	for _, row := range []struct {
		targets    int
		longestGap time.Duration
	}{{1, time.Minute}, {4, time.Minute}, {8, 2 * time.Minute}, {40, maxDelay}, {100, maxDelay}} {
		var down []string
		for i := range row.targets {
			down = append(down, strconv.Itoa(i))
		}
		var s Schedule
		began := time.Now()
		last, gap := began, time.Duration(0)
		for now := began; now.Sub(began) < 3*time.Hour; now = now.Add(tick) {
			due := s.Due(down, len(down), now)
			if now.Sub(began) <= gracePeriod && len(due) != len(down) {
				t.Fatalf("%d targets: only %d are called after %v", row.targets, len(due), now.Sub(began))
			}
			if len(due) > 0 {
				last, gap = now, now.Sub(last)
			}
			if gap > row.longestGap {
				t.Fatalf("%d targets: no call for %v", row.targets, gap)
			}
		}
		if gap != row.longestGap {
			t.Errorf("%d targets: calls are %v apart in the end, want %v", row.targets, gap, row.longestGap)
		}
	}
}

func TestReturnEndsTheOutage(t *testing.T) {
	var s Schedule
	now, down := time.Now(), []string{"a", "b", "c"}
	s.Due(down, 3, now.Add(-time.Hour))
	if due := s.Due(down, 2, now); len(due) != 2 {
		t.Fatalf("due: %v", due)
	}
	if due := s.Due(down, 2, now); len(due) != 1 || due[0] != "c" {
		t.Fatalf("due after the first two were called: %v", due)
	}
	s.Forget("a")
	s.Retain([]string{"a", "c"})
	if !s.Allow("a", now) || !s.Allow("b", now) || s.Allow("c", now) {
		t.Error("only the targets that returned may be called at once")
	}
}
