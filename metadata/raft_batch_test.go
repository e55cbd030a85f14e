package metadata

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// delayedConn delivers what is written to it after a delay, without limiting the bandwidth.
// Responses are not delayed, so the delay is the whole round trip.
type delayedConn struct {
	net.Conn
	delay  time.Duration
	queue  chan delayedWrite
	closed chan struct{}
	once   sync.Once
}

type delayedWrite struct {
	data []byte
	due  time.Time
}

func newDelayedConn(conn net.Conn, delay time.Duration) net.Conn {
	if delay == 0 {
		return conn
	}
	c := &delayedConn{Conn: conn, delay: delay, queue: make(chan delayedWrite, 1024), closed: make(chan struct{})}
	go c.deliver()
	return c
}

func (c *delayedConn) deliver() {
	for {
		select {
		case w := <-c.queue:
			time.Sleep(time.Until(w.due))
			if _, err := c.Conn.Write(w.data); err != nil {
				c.Close()
			}
		case <-c.closed:
			return
		}
	}
}

func (c *delayedConn) Write(p []byte) (int, error) {
	select {
	case c.queue <- delayedWrite{append([]byte(nil), p...), time.Now().Add(c.delay)}:
		return len(p), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// testEntrySize is the size of a small manifest's entry, in bytes.
const testEntrySize = 600

// sendBacklog replicates an endless log from index first on, in one request. It returns how many
// entries the request carried.
func (t *transport) sendBacklog(first uint64) (int, error) {
	data := make([]byte, testEntrySize)
	t.readEntry = func(index uint64) (*raft.Log, bool) { return &raft.Log{Index: index, Data: data}, true }
	args := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: first}
	for i := range uint64(raftBatchEntries) {
		args.Entries = append(args.Entries, &raft.Log{Index: first + i, Data: data})
	}
	err := t.AppendEntries("there", "there", args, new(raft.AppendEntriesResponse))
	for i, l := range args.Entries {
		if l.Index != first+uint64(i) {
			return 0, fmt.Errorf("entry %d of the request has index %d, want %d", i, l.Index, first+uint64(i))
		}
	}
	return len(args.Entries), err
}

// Batches follow the link: a long one reaches its rate, and a thin one gets Raft's own batches. The
// clock is simulated, so the rates do not depend on the machine.
func TestBatchesFitTheLink(t *testing.T) {
	for _, tc := range []struct {
		name        string
		roundTrip   time.Duration
		bytesPerSec int
		minRate     float64 // entries per second
		maxEntries  int     // per request
		maxDuration time.Duration
	}{
		{"150 ms, 50 Mbit", 150 * time.Millisecond, 50e6 / 8, 2000, maxBatchBytes / testEntrySize, targetBatchDuration},
		{"600 ms, 10 Mbit", 600 * time.Millisecond, 10e6 / 8, 500, maxBatchBytes / testEntrySize, targetBatchDuration},
		{"600 ms, 1 Mbit", 600 * time.Millisecond, 1e6 / 8, 100, 400, targetBatchDuration + 100*time.Millisecond},
		{"600 ms, 128 kbit", 600 * time.Millisecond, thinRate, 15, raftBatchEntries, 4 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, port := thinLine(t)
				port.rate, port.roundTrip = tc.bytesPerSec, tc.roundTrip
				began, sent := time.Now(), 0
				for time.Since(began) < 10*time.Second {
					callBegan := time.Now()
					n, err := tr.sendBacklog(uint64(sent + 1))
					must(t, err)
					if took := time.Since(callBegan); n > tc.maxEntries || took > tc.maxDuration {
						t.Errorf("a request of %d entries took %v", n, took)
					}
					sent += n
				}
				rate := float64(sent) / time.Since(began).Seconds()
				t.Logf("%.0f entries/s", rate)
				if rate < tc.minRate {
					t.Errorf("%.0f entries/s, want %.0f", rate, tc.minRate)
				}
			})
		})
	}
}

func TestBatchesShrink(t *testing.T) {
	for name, change := range map[string]func(*transport, *thinPort){
		"the link became thin": func(tr *transport, _ *thinPort) {
			tr.budgets.recordSuccess("there", maxBatchBytes, maxBatchBytes/thinRate*time.Second)
		},
		"a request failed": func(tr *transport, port *thinPort) {
			port.cuts.Add(1)
			time.AfterFunc(time.Hour, func() { _ = tr.send() }) // the heartbeat that triggers the retry
		},
		"leadership was lost":    func(tr *transport, _ *thinPort) { tr.isLeaderInTerm = func(uint64) bool { return false } },
		"the member was removed": func(tr *transport, _ *thinPort) { tr.onPeerChange("there", true) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, port := thinLine(t)
				port.rate = 1 << 30
				for range 2 {
					_, err := tr.sendBacklog(1)
					must(t, err)
				}
				if budget := tr.budgets.get("there"); budget != maxBatchBytes {
					t.Fatalf("the budget of a fast link is %d", budget)
				}
				change(tr, port)
				if n, err := tr.sendBacklog(1); err != nil || n != raftBatchEntries {
					t.Errorf("the request had %d entries: %v", n, err)
				}
			})
		})
	}
}

// newFarMesh returns a leader, and a non-voter in another zone that is roundTrip away.
func newFarMesh(t testing.TB, roundTrip time.Duration, timing Timing) (m *testMesh, leader, far *testNode) {
	m = newMesh(t)
	m.timing, m.roundTrip, m.bounds = timing, roundTrip, defaultLimits()
	leader, far = m.add("centre"), m.add("site")
	m.settle(1)
	return m, leader, far
}

// A far node gets a backlog in few round trips, and then serves the newest tag.
func TestFarNodeCatchesUp(t *testing.T) {
	const backlog, roundTrip = 2048, 150 * time.Millisecond
	timing := quick
	timing.Election, timing.Proof = 2*time.Second, patience
	m, leader, far := newFarMesh(t, roundTrip, timing)
	m.part([]*testNode{leader}, []*testNode{far}, true)
	var pushed atomic.Int64
	var pushers sync.WaitGroup
	for range 64 {
		pushers.Go(func() {
			for i := pushed.Add(1); i <= backlog; i = pushed.Add(1) {
				if err := leader.push("app", "", int(i)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	pushers.Wait()
	must(t, leader.push("app", "latest", 0))
	appends, began := far.appends.Load(), time.Now()
	m.part([]*testNode{leader}, []*testNode{far}, false)
	must(t, far.pull("app", "latest", 0))
	perTrip := backlog / (far.appends.Load() - appends)
	t.Logf("%d entries per round trip, %.0f entries/s", perTrip, backlog/time.Since(began).Seconds())
	if perTrip <= 2*raftBatchEntries {
		t.Errorf("%d entries per round trip", perTrip)
	}
}

// BenchmarkFarNode pushes at a fixed rate for 20 s, while a client reads the newest tag at a far node.
// It fails on a stale read, or if the far node falls behind. It needs an idle machine.
func BenchmarkFarNode(b *testing.B) {
	for _, tc := range []struct {
		roundTrip time.Duration
		rate      int // entries per second
	}{{150 * time.Millisecond, 2000}, {600 * time.Millisecond, 500}} {
		b.Run(fmt.Sprintf("%v/%d", tc.roundTrip, tc.rate), func(b *testing.B) {
			const duration = 20 * time.Second
			_, leader, far := newFarMesh(b, tc.roundTrip, Timing{})
			var slowest time.Duration
			version := 0
			stop := meanwhile(b, 1, func(int) bool {
				version--
				err := leader.push("app", "latest", version)
				began := time.Now()
				if err == nil {
					err = far.pull("app", "latest", version)
				}
				if err != nil {
					b.Error(err)
				}
				slowest = max(slowest, time.Since(began))
				return err == nil
			})
			first, began := far.Applied(), time.Now()
			offered := tc.rate * 11 / 10 // the last pushes end after duration, so the exact rate would fall short
			pushAtRate(b, leader, offered, duration)
			pushedIn, last := time.Since(began), leader.Applied()
			stop()
			must(b, far.state.WaitApplied(b.Context(), last))
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(offered)*duration.Seconds()/pushedIn.Seconds(), "pushes/s")
			b.ReportMetric(float64(last-first)/pushedIn.Seconds(), "entries/s")
			b.ReportMetric(float64(slowest.Milliseconds()), "ms/slowest-read")
			if rate := float64(last-first) / pushedIn.Seconds(); rate < float64(tc.rate) {
				b.Errorf("this machine wrote only %.0f entries/s", rate)
			}
		})
	}
}

// pushAtRate pushes rate manifests per second through n for the given duration.
func pushAtRate(t testing.TB, n *testNode, rate int, duration time.Duration) {
	var next atomic.Int64
	var pushers sync.WaitGroup
	began, total := time.Now(), int64(rate)*int64(duration/time.Second)
	for range 256 {
		pushers.Go(func() {
			for i := next.Add(1); i <= total; i = next.Add(1) {
				time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(rate))))
				if err := n.push("load", "", int(i)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	pushers.Wait()
}
