package metadata

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A call that failed is held only while this node leads the call's term: what
// ended before the call did, no watcher hears of.
func TestHold(t *testing.T) {
	for _, tc := range []struct {
		name string
		term uint64 // that this node leads; 0: none
		then func(tr *transport, beat chan struct{})
		want bool
	}{
		{"leads, and a heartbeat gets through", 7, func(_ *transport, beat chan struct{}) { close(beat) }, true},
		{"leads, and the other is removed", 7, func(tr *transport, beat chan struct{}) {
			tr.heartbeatSignals = map[raft.ServerID]chan struct{}{"peer": beat}
			tr.onPeerChange("peer", true)
		}, false},
		{"leads, until another does", 7, func(tr *transport, _ chan struct{}) { tr.leaderWatchers.notify("other") }, false},
		{"lost it meanwhile", 0, nil, false},
		{"lost it meanwhile, and leads again", 8, nil, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			asked, beat := make(chan struct{}), make(chan struct{})
			tr := &transport{removed: make(map[raft.ServerID]bool), self: "me", leaderWatchers: new(leaderWatchers), isLeaderInTerm: func(term uint64) bool {
				close(asked)
				return term == tc.term
			}}
			held := make(chan bool, 1)
			go func() { held <- tr.waitForHeartbeat("peer", 7, beat) }()
			select {
			case <-asked: // the watcher is there
			case <-time.After(patience):
				t.Fatal("it never looked who leads")
			}
			if tc.then != nil {
				tc.then(tr, beat)
			}
			select {
			case got := <-held:
				if got != tc.want {
					t.Errorf("got %v", got)
				}
			case <-time.After(patience):
				t.Error("held for good")
				close(beat)
			}
		})
	}
	t.Run("the other was removed before", func(t *testing.T) {
		tr := &transport{self: "me", leaderWatchers: new(leaderWatchers), isLeaderInTerm: func(uint64) bool { return true }, removed: make(map[raft.ServerID]bool)}
		tr.onPeerChange("peer", true)
		if tr.waitForHeartbeat("peer", 7, make(chan struct{})) {
			t.Error("a heartbeat got through to nobody")
		}
		tr.onPeerChange("peer", false)
		if tr.isRemoved("peer") {
			t.Error("it came back, and nothing is held for it")
		}
	})
}

// thinPort is a port whose lines carry rate bytes a second each.
type thinPort struct {
	silent
	rate      int
	roundTrip time.Duration // delay of each response
	calls     chan net.Conn
	cut       atomic.Bool
	cuts      atomic.Int32 // a connection from before the last carries nothing any more
}

const thinRate = 16 << 10

func (p *thinPort) dial(string, time.Duration) (net.Conn, error) {
	if p.cut.Load() {
		return nil, net.ErrClosed
	}
	near, far := net.Pipe()
	p.calls <- far
	return near, nil
}

func (p *thinPort) Accept() (net.Conn, error) {
	select {
	case c := <-p.calls:
		return &thinConn{c, p, p.cuts.Load()}, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

type thinConn struct {
	net.Conn
	port *thinPort
	cuts int32
}

func (c *thinConn) Read(b []byte) (int, error) {
	if c.port.cuts.Load() != c.cuts {
		<-c.port.closed
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Read(b[:min(len(b), 4<<10)])
	time.Sleep(time.Duration(n) * time.Second / time.Duration(c.port.rate))
	return n, err
}

func (c *thinConn) Write(b []byte) (int, error) {
	time.Sleep(c.port.roundTrip)
	return c.Conn.Write(b)
}

// thinLine returns the transport of a leader to one other member, over the lines
// of that port.
func thinLine(t *testing.T) (*transport, *thinPort) {
	port := &thinPort{silent: silent{make(chan struct{})}, rate: thinRate, calls: make(chan net.Conn)}
	here, there := newStreamLayer("here", silent{make(chan struct{})}, port.dial), newStreamLayer("there", port, nil)
	over := func(s *streamLayer) *raft.NetworkTransport {
		return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, MaxPool: 3, Timeout: rpcTimeout, Logger: newRaftLogger(testLog())})
	}
	to := over(there)
	go func() {
		for {
			select {
			case rpc := <-to.Consumer():
				rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
			case <-port.closed:
				return
			}
		}
	}()
	tr := &transport{
		NetworkTransport: over(here), self: "here", heartbeats: newHeartbeatThrottle(time.Second), leaderWatchers: new(leaderWatchers),
		isLeaderInTerm: func(uint64) bool { return true }, abortStalledCalls: here.abortStalledCalls, done: here.done, attachPrevEntryTime: func(*raft.AppendEntriesRequest) {},
		heartbeatSignals: make(map[raft.ServerID]chan struct{}), removed: make(map[raft.ServerID]bool), failedHeartbeats: make(map[raft.ServerID]time.Time),
	}
	t.Cleanup(func() {
		tr.Close()
		to.Close()
		here.wait()
		there.wait()
	})
	return tr, port
}

func (t *transport) send(entries ...*raft.Log) error {
	args := &raft.AppendEntriesRequest{Term: 1, Entries: entries}
	if len(entries) > 0 {
		args.PrevLogEntry = 1
	}
	return t.AppendEntries("there", "there", args, new(raft.AppendEntriesResponse))
}

// An entry of megabytes gets over any line that moves.
func TestThinLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := thinLine(t)
		must(t, tr.send(&raft.Log{Data: make([]byte, 4<<20)}))
	})
}

// That a line is cut is noticed soon by heartbeats, and by an entry of megabytes
// as soon as they get through again.
func TestCutLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cutAt, backAt, whole = 200 * time.Second, 260 * time.Second, (4 << 20) / thinRate * time.Second
		tr, port := thinLine(t)
		began := time.Now()
		sent := make(chan error, 1)
		go func() { sent <- tr.send(&raft.Log{Data: make([]byte, 4<<20)}) }()
		time.AfterFunc(cutAt, func() { port.cut.Store(true); port.cuts.Add(1) })
		time.AfterFunc(backAt, func() { port.cut.Store(false) })
		for {
			beat := time.Now()
			if err := tr.send(); time.Since(beat) > rpcTimeout+time.Second {
				t.Errorf("a heartbeat took %v (%v)", time.Since(beat), err)
			}
			select {
			case err := <-sent:
				must(t, err)
				if took := time.Since(began); took > backAt+whole+5*time.Second {
					t.Errorf("it took %v", took)
				}
				return
			case <-time.After(time.Second):
			}
		}
	})
}

// What one call carries is bounded, but for a single entry.
func TestBatch(t *testing.T) {
	small, large := &raft.Log{Data: make([]byte, maxBatchBytes/4)}, &raft.Log{Data: make([]byte, 2*maxBatchBytes)}
	for _, tc := range []struct {
		name    string
		entries []*raft.Log
		want    int
	}{
		{"none", nil, 0},
		{"a large one", []*raft.Log{large, small}, 1},
		{"a large one behind others", []*raft.Log{small, small, large}, 2},
		{"as many as fit", []*raft.Log{small, small, small, small, small}, 4},
	} {
		if got := len(limitBatchSize(tc.entries)); got != tc.want {
			t.Errorf("%s: %d entries, want %d", tc.name, got, tc.want)
		}
	}
}
