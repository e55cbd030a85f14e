package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// TestJobSchedule counts the runs of a job in 100 simulated seconds.
func TestJobSchedule(t *testing.T) {
	t.Parallel()
	always := func() <-chan struct{} {
		ready := make(chan struct{})
		close(ready)
		return ready
	}
	for _, row := range []struct {
		job         job
		isLeader    bool
		least, most int
	}{
		{job{name: "an interval below the gap", interval: time.Second}, false, 90, 100},
		{job{name: "an interval above the gap", interval: 10 * time.Second}, false, 9, 10},
		{job{name: "the gap limits triggers", interval: time.Hour, trigger: always}, false, 20, 21},
		{job{name: "triggers delay no run", interval: time.Second, trigger: always}, false, 91, 101},
		{job{name: "at the leader", interval: time.Second, leaderOnly: true}, true, 90, 100},
		{job{name: "at a follower", interval: time.Second, leaderOnly: true}, false, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
			defer cancel()
			runs := 0
			row.job.run = func(context.Context) { runs++ }
			row.job.repeat(ctx, defaultTiming().minTriggerGap, func() bool { return row.isLeader })
			if runs < row.least || runs > row.most {
				t.Errorf("%s: %d runs, want %d to %d", row.job.name, runs, row.least, row.most)
			}
		})
	}
}
