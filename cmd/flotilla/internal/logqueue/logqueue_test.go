package logqueue

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// slowOutput takes a millisecond for each write, once resume is closed.
type slowOutput struct {
	strings.Builder
	resume chan struct{}
}

func (o *slowOutput) Write(lines []byte) (int, error) {
	<-o.resume
	time.Sleep(time.Millisecond)
	return o.Builder.Write(lines)
}

func newStalledLog() (*slowOutput, *Queue, *slog.Logger) {
	out := &slowOutput{resume: make(chan struct{})}
	q := New(out)
	return out, q, q.WrapLogger(slog.New(slog.NewTextHandler(q, nil))).With("part", "test")
}

func TestLineIsWrittenBeforeItsAuthorCanCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, q, log := newStalledLog()
		defer q.Close()
		close(out.resume)
		log.Info("last words")
		if !strings.Contains(out.String(), "last words") {
			t.Errorf("the output is %q", out)
		}
	})
}

func TestStalledOutputDropsAndCountsLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 3000
		out, q, log := newStalledLog()
		began := time.Now()
		for range total {
			log.Warn("filler", "text", strings.Repeat("x", 1000))
		}
		dropped, isStalled := q.ReadDrops()
		if took := time.Since(began); took > time.Second || dropped == 0 || !isStalled {
			t.Errorf("logging took %v, and dropped %d lines; stalled: %v", took, dropped, isStalled)
		}
		close(out.resume)
		time.Sleep(time.Minute)
		log.Info("afterwards")
		if _, isStalled := q.ReadDrops(); isStalled || !q.Close() {
			t.Fatal("the output still counts as stalled")
		}
		if kept := strings.Count(out.String(), "filler"); kept+int(dropped) != total {
			t.Errorf("of %d lines, %d were written and %d dropped", total, kept, dropped)
		}
		if !strings.Contains(out.String(), fmt.Sprintf("lines=%d\n", dropped)) {
			t.Error("the log does not mention its gap")
		}
	})
}

func TestCloseGivesUpOnAStalledOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, q, log := newStalledLog()
		log.Info("stopped")
		if q.Close() {
			t.Error("the line counts as written")
		}
		close(out.resume)
		<-q.closed
	})
}
