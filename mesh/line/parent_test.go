package line

import (
	"testing"
	"time"
)

func TestBypassLastsOnlyIfItHelps(t *testing.T) {
	const fast, slow = 20 << 20, 1 << 20
	for name, row := range map[string]struct {
		rateAfter  int64 // of c, once it reads from a
		wantParent string
		wantSlow   bool
	}{
		"the node becomes much faster":  {rateAfter: 3 * slow, wantSlow: true},
		"the node is slow itself":       {rateAfter: slow, wantParent: "b"},
		"the node has passed the other": {rateAfter: 3 * slow / 2},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCrowd()
			c.head.Done = true
			var second int64
			advance := func() {
				second++
				c.now = c.now.Add(time.Second)
				c.say("blob", Step{Node: "a", At: second * fast, From: "h"})
				c.say("blob", Step{Node: "b", At: second * slow, From: "a"})
			}
			var parent string
			var offset int64
			for range 1 + minSlowReports {
				advance()
				offset = second*slow - 1000
				parent = c.say("blob", Step{Node: "c", At: offset, From: "b"})
			}
			if parent != "a" {
				t.Fatalf("behind a slow parent, c is sent to %q; want its grandparent", parent)
			}

			advance()
			parent = c.say("blob", Step{Node: "c", At: offset + row.rateAfter, From: "a"})

			if isSlow := c.now.Before(c.slowUntil["b"]); parent != row.wantParent || isSlow != row.wantSlow {
				t.Errorf("c is sent to %q, and b is slow: %t; want %q and %t", parent, isSlow, row.wantParent, row.wantSlow)
			}
		})
	}
}
