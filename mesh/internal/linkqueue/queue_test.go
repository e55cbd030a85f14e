package linkqueue

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestLinkTurns: a push that waits for its copy goes first, and no copy waits for
// ever; where copies are quickly made, there are more at once.
func TestLinkTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(64, slog.New(slog.DiscardHandler))
		var entered []string
		enter := func(name string, awaited bool) {
			go func() {
				if _, err := l.Acquire(t.Context(), "b", &Copy{IsAwaited: func() bool { return awaited }}, time.Hour); err != nil {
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
			k.Release(&Copy{}, true, time.Minute)
			synctest.Wait()
		}
		want := []string{"push", "push", "push", "later 1", "push", "later 2", "later 3"}
		if got := entered[minLinkConcurrency:]; !slices.Equal(got, want) {
			t.Errorf("entered in the order %v", got)
		}
		for range 4 {
			k.Release(&Copy{}, true, time.Millisecond)
		}
		if k.concurrency != 2*minLinkConcurrency || k.inFlight != 0 {
			t.Errorf("%d at once, %d under way", k.concurrency, k.inFlight)
		}
		k.Release(&Copy{}, true, time.Minute)
		if k.concurrency != minLinkConcurrency {
			t.Errorf("%d at once on a slow link", k.concurrency)
		}
	})
}

// TestLinkFull: what waits for a link is bounded, in number and, where a push waits
// for it, in time.
func TestLinkFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(64, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		later := func() bool { return false }
		for range minLinkConcurrency + maxLinkQueueLen - 1 {
			go func() { _, _ = l.Acquire(ctx, "b", &Copy{IsAwaited: later}, time.Hour) }()
		}
		synctest.Wait()
		began := time.Now()
		if _, err := l.Acquire(ctx, "b", &Copy{IsAwaited: func() bool { return true }}, time.Minute); !errors.Is(err, ErrBusy) || time.Since(began) != time.Minute {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		go func() { _, _ = l.Acquire(ctx, "b", &Copy{IsAwaited: later}, time.Hour) }()
		synctest.Wait()
		if _, err := l.Acquire(ctx, "b", &Copy{IsAwaited: later}, time.Hour); !errors.Is(err, ErrBusy) {
			t.Errorf("beyond the bound: %v", err)
		}
		cancel()
		synctest.Wait()
		if k := l.forZone("b"); len(k.waiting) != 0 {
			t.Errorf("%d wait after the end", len(k.waiting))
		}
	})
}

func TestInitialWindowIsForSmallAwaitedCopiesOnLinksThatWereNotSlow(t *testing.T) {
	for name, row := range map[string]struct {
		size               int64
		isAwaited, wasSlow bool
		isShared           bool
		want               int
	}{
		"small":           {size: 16 << 10, isAwaited: true, want: 20},
		"tiny":            {size: 100, isAwaited: true, want: 68},
		"large":           {size: 1 << 20, isAwaited: true, want: 4},
		"of unknown size": {isAwaited: true, want: 4},
		"not awaited":     {size: 16 << 10, want: 4},
		"on a slow link":  {size: 16 << 10, isAwaited: true, wasSlow: true, want: 4},

		"on shared connections":       {size: 16 << 10, isAwaited: true, isShared: true, want: 68},
		"on shared, slow connections": {size: 16 << 10, isAwaited: true, isShared: true, wasSlow: true, want: 4},
	} {
		q := New(64, slog.New(slog.DiscardHandler)).forZone("b")
		enqueue := func() {
			isAwaited := func() bool { return row.isAwaited }
			q.enqueue(&Copy{Size: row.size, IsAwaited: isAwaited, SharesConnection: row.isShared, granted: make(chan struct{})})
		}
		if row.wasSlow {
			enqueue()
			q.Release(&Copy{}, true, time.Minute)
		}

		for range 100 {
			enqueue()
		}
		if q.inFlight != row.want {
			t.Errorf("%s: %d of 100 copies are sent at once, want %d", name, q.inFlight, row.want)
		}
	}
}

func TestOnlyASlowFailureOnASharedConnectionClosesTheWindow(t *testing.T) {
	for name, row := range map[string]struct {
		isShared bool
		took     time.Duration
		want     int64
	}{
		"slow and shared":    {true, fastCopyDuration, 0},
		"fast and shared":    {true, fastCopyDuration - 1, initialWindow},
		"slow and exclusive": {false, time.Minute, initialWindow},
	} {
		q := New(64, slog.New(slog.DiscardHandler)).forZone("b")
		c := &Copy{SharesConnection: row.isShared, IsAwaited: func() bool { return true }, granted: make(chan struct{})}
		q.enqueue(c)

		q.Release(c, false, row.took)

		if q.window != row.want || q.concurrency != minLinkConcurrency {
			t.Errorf("%s: the window has %d bytes beside %d copies, want %d beside %d", name, q.window, q.concurrency, row.want, minLinkConcurrency)
		}
	}
}

func TestWindowGrowsOnlyWhileItIsUsed(t *testing.T) {
	for atOnce, want := range map[int][]int{1000: {20, 56, 128, 128}, 1: {1, 1, 1, 1}} {
		q := New(64, slog.New(slog.DiscardHandler)).forZone("b")
		var sent []int
		for range want {
			var copies []*Copy
			for range atOnce {
				c := &Copy{Size: 16 << 10, IsAwaited: func() bool { return true }, granted: make(chan struct{})}
				q.enqueue(c)
				copies = append(copies, c)
			}
			sent = append(sent, q.inFlight)

			// Each copy that ends admits others, which end unmeasured.
			for i, c := range copies {
				q.Release(c, i < sent[len(sent)-1], time.Millisecond)
			}
		}

		if !slices.Equal(sent, want) || q.windowUsed != 0 || (atOnce == 1 && q.window != initialWindow) {
			t.Errorf("of %d copies, the rounds send %v and leave %d of %d bytes used; want %v and none",
				atOnce, sent, q.windowUsed, q.window, want)
		}
	}
}

func TestTheLeastBusyZoneHasTheFewestBytesSentOrWaiting(t *testing.T) {
	l := New(64, slog.New(slog.DiscardHandler))
	enqueue := func(zone string, size int64) *Copy {
		c := &Copy{Size: size, IsAwaited: func() bool { return false }, granted: make(chan struct{})}
		l.forZone(zone).enqueue(c)
		return c
	}
	expect := func(when, want string) {
		t.Helper()
		if got := l.FindLeastBusy([]string{"b", "c"}); got != want {
			t.Errorf("%s, the least busy zone is %s, want %s", when, got, want)
		}
	}
	expect("on idle links", "b")

	sent := enqueue("b", 100)
	for range minLinkConcurrency {
		enqueue("c", 1)
	}
	expect("beside one large copy", "c")

	waiting := enqueue("c", 100)
	expect("with a waiting copy", "b")

	_ = l.forZone("c").cancelWait(waiting, nil)
	expect("after a cancelled wait", "c")

	l.forZone("b").Release(sent, true, 0)
	expect("after a finished copy", "b")
}
