package queue

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

// crowd is a number of equal requests. Those that are admitted run until finish is called.
type crowd struct {
	mu       sync.Mutex
	releases []func()
}

func startCrowd(t *testing.T, q *Queue, n int, r Request) *crowd {
	c := &crowd{}
	for range n {
		go func() {
			release, err := q.Admit(t.Context(), r)
			if err != nil {
				return
			}

			c.mu.Lock()
			defer c.mu.Unlock()
			c.releases = append(c.releases, release)
		}()
	}
	synctest.Wait()
	return c
}

func (c *crowd) running() int {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.releases)
}

// finish ends the n oldest transfers.
func (c *crowd) finish(n int) {
	c.mu.Lock()
	releases := c.releases[:n]
	c.releases = c.releases[n:]
	c.mu.Unlock()

	for _, release := range releases {
		release()
	}
}

func (c *crowd) finishAllAfter(d time.Duration) {
	time.Sleep(d)
	c.finish(c.running())
}

func blob(p Priority, size int64) Request { return Request{Priority: p, Kind: Blob, Size: size} }

func limitTo(bytes int64) func() int64 { return func() int64 { return bytes } }

func TestHowManyTransfersStartAtOnce(t *testing.T) {
	for name, row := range map[string]struct {
		request Request
		want    int
	}{
		"lookups of clients":      {Request{}, MaxTransfers},
		"small blobs of clients":  {blob(Client, 16<<10), MaxTransfers},
		"blobs of 1 MiB":          {blob(Client, 1<<20), 31},
		"large blobs of clients":  {blob(Client, 1<<30), 16},
		"blobs of unknown size":   {blob(Client, UnknownSize), 16},
		"blobs of negative size":  {blob(Client, -1<<40), MaxTransfers},
		"ranges":                  {Request{Kind: Range}, 32},
		"background lookups":      {Request{Priority: Background}, 8},
		"small background blobs":  {blob(Background, 15<<10), 16},
		"small blobs of a recall": {blob(Recall, 15<<10), 16},
		"large background blobs":  {blob(Background, 1<<30), DefaultStreams},
		"under a low rate":        {Request{Priority: Background, Kind: Blob, Size: 1 << 30, Streams: 1}, 1},
		"near the end of a budget": {
			Request{Priority: Background, Kind: Blob, Size: 15 << 10, MaxBytes: limitTo(6 * 16 << 10)}, 6,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := startCrowd(t, new(Queue), 200, row.request).running(); got != row.want {
				t.Errorf("%s: %d of 200 run, want %d", name, got, row.want)
			}
		})
	}
}

func TestNothingWaitsForLargerOrLessUrgentWork(t *testing.T) {
	sizes := []int64{1 << 30, 32 << 20, 4 << 20, 1 << 20, 64 << 10}
	synctest.Test(t, func(t *testing.T) {
		q := new(Queue)
		for _, p := range []Priority{Background, Recall, Client} {
			for _, size := range sizes {
				if startCrowd(t, q, 200, blob(p, size)).running() == 0 {
					t.Errorf("a blob of %d bytes with priority %d waits", size, p)
				}
			}
			if startCrowd(t, q, 200, Request{Priority: p}).running() == 0 {
				t.Errorf("a lookup with priority %d waits", p)
			}
		}
	})
}

func TestSmallerBlobsDoNotStarveALargerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(Queue)
		earlier := startCrowd(t, q, DefaultStreams, blob(Background, 2<<20))
		large := startCrowd(t, q, 1, blob(Background, 1<<30))
		later := startCrowd(t, q, 20, blob(Background, 2<<20))
		if large.running() != 0 {
			t.Fatal("a large blob runs beside a full lane")
		}

		time.Sleep(time.Minute)
		earlier.finish(1)
		if large.running() != 1 || later.running() != 0 {
			t.Errorf("the free turn went to %d large and %d later blobs, want the large one", large.running(), later.running())
		}
	})
}

func TestTheBackgroundWindowFollowsTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(Queue)
		c := startCrowd(t, q, 1000, blob(Background, 15<<10))
		c.finishAllAfter(100 * time.Millisecond)
		c.finishAllAfter(100 * time.Millisecond)
		if got := c.running(); got != MaxTransfers {
			t.Fatalf("%d run after two round trips on a fast link, want %d", got, MaxTransfers)
		}

		// 1 Mbit/s carries eight of these blobs in a second.
		for c.running() > 0 {
			time.Sleep(125 * time.Millisecond)
			c.finish(1)
			if q.lanes[Background][smallBlobLane].finished == 600*16<<10 && (c.running() < 4 || c.running() > 8) {
				t.Errorf("%d run on a thin link, want 4 to 8", c.running())
			}
		}
	})
}

func TestBlobsThatNeedNoDownloadDoNotWidenTheWindow(t *testing.T) {
	for _, hasUsedLink := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			request := blob(Background, 15<<10)
			request.HasUsedLink = func() bool { return hasUsedLink }
			c := startCrowd(t, new(Queue), 200, request)
			before := c.running()

			c.finishAllAfter(time.Millisecond)
			if after := c.running(); (after > before) != hasUsedLink {
				t.Errorf("with HasUsedLink %v, %d ran before and %d afterwards", hasUsedLink, before, after)
			}
		})
	}
}

func TestAnIdleLaneForgetsItsWindow(t *testing.T) {
	for idle, want := range map[time.Duration]int{measurementTTL: MaxTransfers, measurementTTL + time.Second: 8} {
		synctest.Test(t, func(t *testing.T) {
			q := new(Queue)
			startCrowd(t, q, 8, Request{Priority: Background}).finishAllAfter(100 * time.Millisecond)
			time.Sleep(idle)
			if got := startCrowd(t, q, 200, Request{Priority: Background}).running(); got != want {
				t.Errorf("after %v, %d lookups run, want %d", idle, got, want)
			}
		})
	}
}

func TestARateLimitShrinksEveryLaneForAWhile(t *testing.T) {
	for calm, want := range map[time.Duration][2]int{
		0:                              {4, 2},
		recoveryInterval - time.Second: {4, 2},
		recoveryInterval:               {8, 4},
		5 * recoveryInterval:           {MaxTransfers, 8},
	} {
		synctest.Test(t, func(t *testing.T) {
			q := new(Queue)
			q.BackOff()
			time.Sleep(calm)

			clients := startCrowd(t, q, 200, Request{}).running()
			background := startCrowd(t, q, 200, Request{Priority: Background}).running()
			if got := [2]int{clients, background}; got != want {
				t.Errorf("%v after a rate limit, clients and background work run %v lookups, want %v", calm, got, want)
			}
		})
	}
}

func TestACancelledTransferLeavesNoTrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(Queue)
		request := blob(Background, 1<<30)
		first := startCrowd(t, q, DefaultStreams, request)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := q.Admit(ctx, request); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a transfer behind a full lane got %v, want the end of its context", err)
		}

		first.releases[0]()
		first.finish(DefaultStreams) // one of them for the second time
		if got := startCrowd(t, q, 20, request).running(); got != DefaultStreams {
			t.Errorf("%d run afterwards, want %d", got, DefaultStreams)
		}
	})
}

func TestSizeClassesMatchTheLanesOfDeltas(t *testing.T) {
	for _, limit := range []int64{cores.MaxSmallSize, cores.MaxMediumSize} {
		if ClassifySize(limit) == ClassifySize(limit+1) {
			t.Errorf("a blob of %d bytes waits for larger ones, whose deltas are in another lane", limit)
		}
	}
}
