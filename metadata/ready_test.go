package metadata

import (
	"net/http"
	"path/filepath"
	"testing"
	"time"
)

// Timing.Alone is 30 seconds.
func TestWhenANodeServesWithoutALeader(t *testing.T) {
	beStrict := func(n *scriptedNode) { n.cfg.TagReads = Strict }
	keepHearingLeader := func(n *scriptedNode) {
		for second := range time.Duration(40) {
			time.AfterFunc(second*time.Second, func() { n.follow("b", 2) })
		}
	}
	answer := func(n *scriptedNode) {
		n.answer = func(string, *http.Request) (any, error) { return indexMessage{}, nil }
	}
	for name, row := range map[string]struct {
		wasWhole            bool
		change              condition
		wantEarly, wantLate bool // whether it serves alone after 20 and after 40 seconds
		wantWhole           bool
	}{
		"it has caught up before":      {wasWhole: true, wantLate: true},
		"it never has":                 {},
		"it does now":                  {change: answer, wantWhole: true},
		"it has lost entries":          {wasWhole: true, change: loseTail},
		"its reads are strict":         {wasWhole: true, change: beStrict},
		"it still hears a leader":      {wasWhole: true, change: keepHearingLeader},
		"a read-only disk":             {wasWhole: true, change: turnReadOnly, wantEarly: true, wantLate: true},
		"that has only part of it all": {change: turnReadOnly},
	} {
		asFollower.run(t, name, func(t *testing.T, n *scriptedNode) {
			if row.wasWhole {
				n.writeCaughtUpMarker()
			}
			row.change.applyTo(n)
			n.tasks.Go(n.catchUpAfterStart)

			for _, want := range []bool{row.wantEarly, row.wantLate} {
				time.Sleep(20 * time.Second)
				if got := n.ServesAlone(); got != want {
					t.Errorf("after %v it serves alone: %t, want %t", time.Since(n.openedAt), got, want)
				}
			}
			if isWhole := !isFileMissing(filepath.Join(n.cfg.Dir, caughtUpFile)); isWhole != (row.wasWhole || row.wantWhole) {
				t.Errorf("it is marked as whole: %t, want that only once it has caught up", isWhole)
			}
		})
	}
}
