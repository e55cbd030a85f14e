package mirror

import (
	"testing"
	"time"
)

func TestSyncIsDueAfterWrongClock(t *testing.T) {
	now := time.Now()
	for _, row := range []struct {
		name  string
		ended time.Time
		isDue bool
	}{
		{"just now", now, false},
		{"on a node whose clock is seconds ahead", now.Add(30 * time.Second), false},
		{"a day ahead", now.Add(24 * time.Hour), true},
		{"ten years ahead", now.AddDate(10, 0, 0), true},
		{"in 1970", time.Unix(60, 0), true},
	} {
		for _, wasAborted := range []bool{false, true} {
			var p syncPlan
			p.Every, p.last.Ended, p.last.Early = time.Hour, row.ended, wasAborted
			if p.isDue() != row.isDue {
				t.Errorf("last run %s, aborted %v: next run at %v", row.name, wasAborted, p.nextRunTime())
			}
		}
	}
}
