package line

import (
	"fmt"
	"testing"
	"time"
)

func TestReportsArePaced(t *testing.T) {
	for _, row := range []struct {
		name                string
		nodes               int
		firstRate, restRate int64
		want                time.Duration
	}{
		{"a short chain", 8, 12 << 20, 12 << 20, StepEvery},
		{"a long chain on fast links", 100, 120 << 20, 120 << 20, StepEvery},
		{"a long chain on slow links", 16, 1 << 20, 1 << 20, 2 * time.Second},
		{"soon enough to count as alive", 100, 1 << 10, 1 << 10, maxReportInterval},
		{"behind a slow node", 16, 12 << 20, 1 << 20, StepEvery},
		{"no byte yet", 100, 0, 0, StepEvery},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := newCrowd()
			c.head.Done = true
			var parents []string
			for i := range row.nodes {
				parents = append(parents, c.ask(fmt.Sprint(i)))
			}
			c.now = epoch.Add(time.Second)
			var last Turn
			rate := row.firstRate
			for i, parent := range parents {
				last = c.hear("blob", Step{Node: fmt.Sprint(i), At: rate, From: parent})
				rate = row.restRate
			}
			if got := StepEvery + last.Delay; got != row.want {
				t.Errorf("the next report is due in %v, want %v", got, row.want)
			}
		})
	}
}
