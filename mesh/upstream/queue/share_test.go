package queue

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	linkRate   = 2_500_000 // bytes per second
	linkTick   = 10 * time.Millisecond
	packetSize = 1250
	endless    = 1 << 40
)

// link divides its rate evenly among the connections that have room in their receive buffers.
type link struct {
	ctx   context.Context
	queue Queue

	mu          sync.Mutex
	connections map[*connection]bool
}

type connection struct {
	link     *link
	buffer   chan struct{} // packets
	total    *atomic.Int64 // counts the bytes that cross the link
	unsent   int64
	maxRate  float64 // of its sender; 0 for no limit
	sendable float64

	maxBuffered atomic.Int64
}

func startLink(t *testing.T) *link {
	l := &link{ctx: t.Context(), connections: map[*connection]bool{}}
	go func() {
		for ticks := time.Tick(linkTick); l.ctx.Err() == nil; <-ticks {
			l.carry(int(linkRate * linkTick.Seconds() / packetSize))
		}
	}()
	t.Cleanup(func() { time.Sleep(time.Second) })
	return l
}

func (l *link) carry(packets int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for c := range l.connections {
		c.sendable = min(c.sendable, packetSize) + c.maxRate*linkTick.Seconds()
	}
	for before := 0; packets != before; {
		before = packets
		for c := range l.connections {
			isLimited := c.maxRate > 0 && c.sendable < packetSize
			if packets == 0 || c.unsent <= 0 || isLimited || c.isFull() {
				continue
			}
			c.buffer <- struct{}{}
			c.total.Add(packetSize)
			c.unsent -= packetSize
			c.sendable -= packetSize
			packets--
		}
	}
}

func (c *connection) limitBuffer(bytes int) { c.maxBuffered.Store(int64(bytes)) }

func (c *connection) isFull() bool {
	limit := c.maxBuffered.Load()
	return len(c.buffer) == cap(c.buffer) || (limit > 0 && int64(len(c.buffer))*packetSize >= limit)
}

func (c *connection) Read(p []byte) (int, error) {
	select {
	case <-c.buffer:
		return packetSize, nil
	case <-c.link.ctx.Done():
		return 0, io.EOF
	}
}

func (c *connection) Close() error {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	delete(c.link.connections, c)
	return nil
}

// download reads size bytes from a sender of at most maxRate, adds them to total, and returns how long that took.
func (l *link) download(priority func() Priority, size int64, maxRate float64, total *atomic.Int64) time.Duration {
	began := time.Now()
	bufferSize := 64 << 10
	if priority() != Client {
		bufferSize = 2 << 20 // as Linux grows it after a loss
	}
	c := &connection{link: l, buffer: make(chan struct{}, bufferSize/packetSize), unsent: size, total: total, maxRate: maxRate}
	l.mu.Lock()
	l.connections[c] = true
	l.mu.Unlock()

	body := l.queue.Share(l.ctx, Download{Body: c, Remaining: size, Priority: priority, LimitBuffer: c.limitBuffer})
	defer body.Close()
	for buffer := make([]byte, 32<<10); size > 0; {
		n, err := body.Read(buffer)
		if err != nil {
			break
		}
		size -= int64(n)
	}
	return time.Since(began)
}

func always(p Priority) func() Priority { return func() Priority { return p } }

func (l *link) pull(size int64, maxRate float64) time.Duration {
	return l.download(always(Client), size, maxRate, new(atomic.Int64))
}

// startBulk starts endless downloads, and returns the count of their bytes.
func (l *link) startBulk(p Priority, streams int, maxRate float64) *atomic.Int64 {
	total := new(atomic.Int64)
	for range streams {
		go l.download(always(p), endless, maxRate, total)
	}
	return total
}

func runCase(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func shareOfLink(bytes int64, d time.Duration) float64 {
	return float64(bytes) / linkRate / d.Seconds()
}

func TestBackgroundWorkKeepsItsShareOfALinkThatPullsFill(t *testing.T) {
	for name, row := range map[string]struct {
		priority       Priority
		streams, pulls int
		headStart      time.Duration // of the background work; negative for the pulls
		alone          time.Duration // how long the pulls take without it
	}{
		"one pull joins a release": {Background, 4, 1, 3 * time.Second, 20 * time.Second},
		"a release joins one pull": {Background, 4, 1, -3 * time.Second, 20 * time.Second},
		"a short pull":             {Background, 1, 1, 3 * time.Second, 8 * time.Second},
		"many pulls":               {Background, 1, 16, time.Second, 20 * time.Second},
		"thirty pulls":             {Background, 1, 30, -time.Second, 20 * time.Second},
		"a recall":                 {Recall, 1, 2, -time.Second, 20 * time.Second},
		"across a new measurement": {Background, 4, 1, time.Second, 2 * maxYieldTime},
	} {
		runCase(t, name, func(t *testing.T) {
			l := startLink(t)
			var pulls sync.WaitGroup
			var pullsBegan time.Time
			startPulls := func() {
				pullsBegan = time.Now()
				for range row.pulls {
					pulls.Go(func() { l.pull(int64(row.alone.Seconds())*linkRate/int64(row.pulls), 0) })
				}
			}
			if row.headStart < 0 {
				startPulls()
				time.Sleep(-row.headStart)
			}
			bulk := l.startBulk(row.priority, row.streams, 0)
			if row.headStart > 0 {
				time.Sleep(row.headStart)
				startPulls()
			}

			began := time.Now()
			bulk.Store(0)
			pulls.Wait()
			slowdown := time.Since(pullsBegan).Seconds() / row.alone.Seconds()
			share := shareOfLink(bulk.Load(), time.Since(began))
			t.Logf("the pulls take %.2f times as long; the share is %.3f", slowdown, share)
			if slowdown > 1.25 || share < 0.09 {
				t.Error("want at most 1.25 times as long, and about a ninth of the link")
			}

			time.Sleep(time.Second)
			bulk.Store(0)
			time.Sleep(time.Second)
			if share := shareOfLink(bulk.Load(), time.Second); share < 0.95 {
				t.Errorf("a second after the pulls, the share is %.2f, want the whole link", share)
			}
		})
	}
}

func TestBackgroundWorkGetsWhatClientsLeave(t *testing.T) {
	for name, row := range map[string]struct {
		size        int64
		pause       time.Duration
		pullRate    float64
		bulkRate    float64 // of each of the four streams
		wantedShare float64
	}{
		"a trickle":                       {size: 20_000, pause: 1500 * time.Millisecond, wantedShare: 0.98},
		"small pulls without a pause":     {size: 20_000, pause: 100 * time.Millisecond, wantedShare: 0.9},
		"medium pulls":                    {size: 200_000, pause: time.Second, wantedShare: 0.9},
		"one long pull of 13 KB/s":        {size: endless, pullRate: 13_000, wantedShare: 0.98},
		"one long pull of 100 KB/s":       {size: endless, pullRate: 100_000, wantedShare: 0.95},
		"a limit for each connection":     {size: endless, pullRate: 250_000, bulkRate: 250_000, wantedShare: 0.3},
		"a pull that takes half the link": {size: endless, pullRate: linkRate / 2, wantedShare: 0.45},
	} {
		runCase(t, name, func(t *testing.T) {
			l := startLink(t)
			go func() {
				for l.ctx.Err() == nil {
					l.pull(row.size, row.pullRate)
					time.Sleep(min(row.pause, time.Second))
				}
			}()

			const duration = 16 * time.Second
			time.Sleep(time.Second)
			bulk := l.startBulk(Background, 4, row.bulkRate)
			time.Sleep(duration)
			if share := shareOfLink(bulk.Load(), duration); share < row.wantedShare {
				t.Errorf("the share is %.2f, want %.2f", share, row.wantedShare)
			}
		})
	}
}

func TestClientsDoNotYieldForLongToWorkThatCannotSpeedUp(t *testing.T) {
	for name, bulkRate := range map[string]float64{"a limit for each connection": 100_000, "a delta's keep-alives": 2000} {
		runCase(t, name, func(t *testing.T) {
			l := startLink(t)
			l.startBulk(Background, 1, bulkRate)
			pulled := l.startBulk(Client, 16, 100_000)
			measurePulls := func(d time.Duration) float64 {
				pulled.Store(0)
				time.Sleep(d)
				return float64(pulled.Load()) / (16 * 100_000 * d.Seconds())
			}

			// A trial begins after three samples. Its cost varies with the order in which the readers wake.
			if got := measurePulls(trialTimeout + 2*time.Second); got < 1/1.25 {
				t.Errorf("during a trial, clients get %.3f of what their upstream sends, want at least 0.8", got)
			}
			if got := measurePulls(retryDelay - 2*time.Second); got < 0.99 {
				t.Errorf("after a trial, clients get %.3f of what their upstream sends, want all", got)
			}
		})
	}
}

func TestARecallOrAClientPassesDownloadsThatYield(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLink(t)
		var isJoined atomic.Bool
		var joined atomic.Int64
		go l.download(func() Priority {
			if isJoined.Load() {
				return Client
			}
			return Background
		}, endless, 0, &joined)
		l.startBulk(Background, 3, 0)
		go l.pull(endless, 0)
		time.Sleep(4 * time.Second)

		if took := l.download(always(Recall), 500_000, 0, new(atomic.Int64)); took > time.Second {
			t.Errorf("a recall of 500 KB took %v, want under a second", took)
		}

		joined.Store(0)
		time.Sleep(2 * maxReadDelay)
		if n := joined.Load(); n == 0 || n > 100_000 {
			t.Errorf("a download in debt has read %d bytes in two seconds, want just enough not to count as stalled", n)
		}

		isJoined.Store(true)
		time.Sleep(time.Second)
		if share := shareOfLink(joined.Load(), time.Second); share < 0.4 {
			t.Errorf("once a client waits for the download, its share is %.2f, want that of the other client", share)
		}
	})
}
