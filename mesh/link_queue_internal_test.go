package mesh

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestLinkTurns: a push that waits for its copy goes first, and no copy waits for
// ever; where copies are quickly made, there are more at once.
func TestLinkTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := linkQueues{log: slog.New(slog.DiscardHandler)}
		var entered []string
		enter := func(name string, awaited bool) {
			go func() {
				if _, err := l.acquire(t.Context(), "b", &queuedCopy{isAwaited: func() bool { return awaited }}, time.Hour); err != nil {
					t.Error(err)
				}
				entered = append(entered, name)
			}()
			synctest.Wait()
		}
		for range minLinkConcurrency {
			enter("first", false)
		}
		for _, name := range []string{"later 1", "later 2", "later 3"} {
			enter(name, false)
		}
		for range 4 {
			enter("push", true)
		}
		k := l.forZone("b")
		for range 7 {
			k.release(true, time.Minute)
			synctest.Wait()
		}
		want := []string{"push", "push", "push", "later 1", "push", "later 2", "later 3"}
		if got := entered[minLinkConcurrency:]; !slices.Equal(got, want) {
			t.Errorf("entered in the order %v", got)
		}
		for range 4 {
			k.release(true, time.Millisecond)
		}
		if k.concurrency != 2*minLinkConcurrency || k.inFlight != 0 {
			t.Errorf("%d at once, %d under way", k.concurrency, k.inFlight)
		}
		if k.release(true, time.Minute); k.concurrency != minLinkConcurrency {
			t.Errorf("%d at once on a slow link", k.concurrency)
		}
	})
}

// TestLinkFull: what waits for a link is bounded, in number and, where a push waits
// for it, in time.
func TestLinkFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := linkQueues{log: slog.New(slog.DiscardHandler)}
		ctx, cancel := context.WithCancel(t.Context())
		later := func() bool { return false }
		for range minLinkConcurrency + maxLinkQueueLen - 1 {
			go func() { _, _ = l.acquire(ctx, "b", &queuedCopy{isAwaited: later}, time.Hour) }()
		}
		synctest.Wait()
		began := time.Now()
		if _, err := l.acquire(ctx, "b", &queuedCopy{isAwaited: func() bool { return true }}, time.Minute); !errors.Is(err, errLinkBusy) || time.Since(began) != time.Minute {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		go func() { _, _ = l.acquire(ctx, "b", &queuedCopy{isAwaited: later}, time.Hour) }()
		synctest.Wait()
		if _, err := l.acquire(ctx, "b", &queuedCopy{isAwaited: later}, time.Hour); !errors.Is(err, errLinkBusy) {
			t.Errorf("beyond the bound: %v", err)
		}
		cancel()
		synctest.Wait()
		if k := l.forZone("b"); len(k.waiting) != 0 {
			t.Errorf("%d wait after the end", len(k.waiting))
		}
	})
}

// endless has bytes at any time.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

// TestGiveWay: while bytes come for clients, repairs get an eighth as many, whatever
// the link carries; and all of it once clients have theirs.
func TestGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		link := &b.linkLimits.forZone("b").priority
		link.recordClientBytes(1)
		var got atomic.Int64
		ctx, cancel := context.WithCancel(t.Context())
		repair := b.limitResponseBody(ctx, io.NopCloser(endless{}), "far", -1, always(CauseRepair), func() {})
		go func() {
			for ctx.Err() == nil && got.Load() < 10<<20 {
				n, _ := repair.Read(make([]byte, 8<<10))
				got.Add(int64(n))
			}
		}()
		const perSecond, seconds = 250_000, 60
		for range 10 * seconds {
			link.recordClientBytes(perSecond / 10)
			time.Sleep(100 * time.Millisecond)
		}
		if share := float64(got.Load()) / (perSecond * seconds); share < 0.1 || share > 0.13 {
			t.Errorf("repairs had %.2f of what clients had", share)
		}
		time.Sleep(linkIdleDelay + time.Second)
		if got.Load() < 10<<20 {
			t.Errorf("%d bytes where no client waits", got.Load())
		}
		cancel()
		_ = repair.Close()
		b.Close()
	})
}

// TestGiveWayInZone: copies to one node give way to the clients of another, which
// tells the limiter of them.
func TestGiveWayInZone(t *testing.T) {
	b := receiver(t, 0)
	b.timeouts.Answer = 40 * time.Millisecond // a request waits for a quarter of that
	ask := asker(t, b, "near")
	for _, row := range []struct{ name, body, want string }{
		{"no clients", `{"from":"b","cause":"push","bytes":1048576,"yields":true}`, `{"bytes":65536,"rate":0}`},
		{"a report", `{"from":"b","cause":"pull","bytes":1,"came":80000}`, `{"bytes":0,"rate":0,"busy":true}`},
		{"their share", `{"from":"b","cause":"push","bytes":1048576,"yields":true}`, `{"bytes":10000,"rate":0,"busy":true}`},
		{"no more", `{"from":"b","cause":"repair","bytes":1048576,"yields":true}`, `{"bytes":0,"rate":0,"busy":true}`},
		{"a client", `{"from":"b","cause":"pull","bytes":1048576}`, `{"bytes":1048576,"rate":0}`},
	} {
		if status, answer := ask(t.Context(), row.body); status != http.StatusOK || answer != row.want {
			t.Errorf("%s: %d %s, want %s", row.name, status, answer, row.want)
		}
	}
}
