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
		{"before the first speed trial", 2, 1 << 10, 1 << 10, StepEvery},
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

// TestTrialsShareTheirSource starts a trial against the head, and then offers one for another layer, whose rate
// has lasted for minLagTime.
func TestTrialsShareTheirSource(t *testing.T) {
	const rate = 4 << 20
	for otherRate, want := range map[int64]string{rate: "", rate / 4: "h"} {
		c := newCrowd()
		c.say("other", Step{Node: "x", Ask: true})
		c.say("other", Step{Node: "y", Ask: true})
		c.follows(rate)
		c.reports("b", "a")
		c.say("other", Step{Node: "x", At: otherRate / 2, From: "h"})
		c.now = c.now.Add(minLagTime)
		seconds := int64(minLagTime / time.Second)
		c.say("blob", Step{Node: "a", At: rate/2 + seconds*rate, From: "h"})
		c.say("other", Step{Node: "x", At: otherRate/2 + seconds*otherRate, From: "h"})
		if got := c.hear("other", Step{Node: "y", At: 1000, From: "x"}).Try; got != want {
			t.Errorf("a chain at %d bytes a second tries %q, want %q", otherRate, got, want)
		}
	}
}

// TestNoTrialAtTheEnd: as a chain finishes, each node is for a moment directly behind a finished one.
func TestNoTrialAtTheEnd(t *testing.T) {
	const size = 8 << 20
	for missing, want := range map[int64]string{64 << 10: "", size / 2: "a"} {
		c := newCrowd()
		c.follows(size)
		c.say("blob", Step{Node: "a", At: size, From: "h", Done: true})
		c.say("blob", Step{Node: "b", At: size - missing, From: "a"})
		if got := c.reports("c", "b").Try; got != want {
			t.Errorf("with %d bytes missing, c tries %q, want %q", missing, got, want)
		}
	}
}
