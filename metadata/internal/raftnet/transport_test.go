package raftnet

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A failed RPC waits for a heartbeat only while this node leads the RPC's term. No watcher hears of a
// change that came before the RPC ended.
func TestWaitForHeartbeat(t *testing.T) {
	for _, tc := range []struct {
		name string
		term uint64 // that this node leads; 0: none
		then func(*Transport)
		want bool
	}{
		{"leads, and a heartbeat gets through", 7, func(tr *Transport) { tr.onHeartbeatSuccess("peer") }, true},
		{"leads, and the other is removed", 7, func(tr *Transport) { tr.OnPeerChange("peer", true) }, false},
		{"leads, until another does", 7, func(tr *Transport) { tr.cfg.Leaders.Notify("other") }, false},
		{"lost it meanwhile", 0, func(*Transport) {}, false},
		{"lost it meanwhile, and leads again", 8, func(*Transport) {}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, _ := newThinLink(t)
				tr.cfg.Server = fakeServer{term: tc.term}
				result := make(chan bool, 1)
				go func() { result <- tr.waitForHeartbeat("peer", 7, tr.nextHeartbeat("peer")) }()
				synctest.Wait()
				tc.then(tr)
				synctest.Wait()
				if len(result) == 0 {
					t.Fatal("the RPC still waits")
				}
				if got := <-result; got != tc.want {
					t.Errorf("got %v", got)
				}
			})
		})
	}
}

func TestNoWaitForRemovedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newThinLink(t)
		tr.OnPeerChange("peer", true)
		if tr.waitForHeartbeat("peer", 1, make(chan struct{})) {
			t.Error("a heartbeat reached a removed member")
		}
		tr.OnPeerChange("peer", false)
		if tr.isRemoved("peer") {
			t.Error("a member that returned counts as removed")
		}
	})
}

func TestReadOnlyMemberRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, port := newThinLink(t)
		must(t, tr.send())
		if tr.IsMemberReadOnly("there") {
			t.Error("a member that accepts heartbeats counts as read-only")
		}
		close(port.readOnly)
		if err := tr.send(); err == nil || !tr.IsMemberReadOnly("there") {
			t.Errorf("the leader has not noticed the read-only member: %v", err)
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeServer leads one term.
type fakeServer struct {
	Server
	term uint64

	isAbstaining, isSuspended bool
	refusedSender             string
	floor                     uint64            // index that its log needs for a campaign
	logEnds                   map[string]uint64 // receives the calls of ObserveLogEnd; may be nil
	voteReplies               chan time.Duration
	lastIndex                 uint64 // 0 for an endless log
}

func (fakeServer) WatchRestore() func(time.Duration) bool {
	return func(time.Duration) bool { return false }
}

func (s fakeServer) IsLeaderInTerm(term uint64) bool     { return term == s.term }
func (fakeServer) IsNonVoter(raft.ServerID) bool         { return false }
func (fakeServer) CommitIndex() uint64                   { return 0 }
func (s fakeServer) IsAbstaining() bool                  { return s.isAbstaining }
func (s fakeServer) IsSuspended() bool                   { return s.isSuspended }
func (s fakeServer) RefusesSender(id string) bool        { return id != "" && id == s.refusedSender }
func (s fakeServer) MayCampaign(term, index uint64) bool { return term > 0 && index >= s.floor }
func (fakeServer) HasPreferredVoter() bool               { return true }

func (fakeServer) PrepareAppend(a *raft.AppendEntriesRequest) { a.Addr = []byte("prepared") }

func (s fakeServer) ObserveVoteReply(took time.Duration) { s.voteReplies <- took }

func (s fakeServer) ObserveLogEnd(id raft.ServerID, index uint64) {
	if s.logEnds != nil {
		s.logEnds[string(id)] = index
	}
}

func (s fakeServer) ReadEntry(index uint64) (*raft.Log, bool) {
	return &raft.Log{Index: index, Data: make([]byte, testEntrySize)}, s.lastIndex == 0 || index <= s.lastIndex
}

// thinPort is a listener whose connections carry rate bytes a second each.
type thinPort struct {
	closed    chan struct{}
	readOnly  chan struct{} // Config.ReadOnly of the member that listens
	rate      int
	roundTrip time.Duration // delay of each response
	calls     chan net.Conn
	cut       atomic.Bool
	cuts      atomic.Int32 // a connection from before the last carries nothing any more
}

const thinRate = 16 << 10

func newThinPort() *thinPort {
	return &thinPort{closed: make(chan struct{}), readOnly: make(chan struct{}), rate: thinRate, calls: make(chan net.Conn)}
}

func (p *thinPort) Addr() net.Addr { return memberAddr("") }

func (p *thinPort) Close() error {
	close(p.closed)
	return nil
}

func (p *thinPort) dial(id string, _ time.Duration) (net.Conn, error) {
	if p.cut.Load() || id == "" {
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

// open returns a transport that listens on own, and dials p.
func (p *thinPort) open(t *testing.T, id string, own *thinPort, server fakeServer) *Transport {
	tr := New(Config{
		ID: id, Listener: own, Dial: p.dial, ElectionTimeout: time.Second, Log: slog.New(slog.DiscardHandler),
		Server: server, Leaders: new(LeaderWatchers), ReadOnly: own.readOnly,
	})
	t.Cleanup(func() {
		must(t, tr.Close())
		tr.Wait()
	})
	return tr
}

// newLink returns the transport of a leader, and the port of the member "there", which answers every RPC with response.
func newLink(t *testing.T, response any) (*Transport, *thinPort) {
	port := newThinPort()
	port.open(t, "there", port, fakeServer{}).Start(func(rpc raft.RPC) bool {
		rpc.Respond(response, nil)
		return true
	})
	return port.open(t, "here", newThinPort(), fakeServer{term: 1}), port
}

// newThinLink is newLink to a member that accepts all entries.
func newThinLink(t *testing.T) (*Transport, *thinPort) {
	return newLink(t, &raft.AppendEntriesResponse{Success: true})
}

func (t *Transport) send(entries ...*raft.Log) error {
	args := &raft.AppendEntriesRequest{Term: 1, Entries: entries}
	if len(entries) > 0 {
		args.PrevLogEntry = 1
	}
	return t.AppendEntries("there", "there", args, new(raft.AppendEntriesResponse))
}

// An entry of megabytes gets over any link that moves.
func TestThinLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newThinLink(t)
		must(t, tr.send(&raft.Log{Data: make([]byte, 4<<20)}))
	})
}

// That a link is cut is noticed soon by heartbeats, and by an entry of megabytes
// as soon as they get through again.
func TestCutLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cutAt, backAt, whole = 200 * time.Second, 260 * time.Second, (4 << 20) / thinRate * time.Second
		tr, port := newThinLink(t)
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

// A write that must survive a zone is confirmed by these acknowledgements.
func TestOnlyAcceptedEntriesCountAsStored(t *testing.T) {
	entries := []*raft.Log{{Index: 1}}
	for name, row := range map[string]struct {
		request                 raft.AppendEntriesRequest
		isRejected              bool
		isHeartbeat, wantStored bool
	}{
		"the first entry":       {request: raft.AppendEntriesRequest{Entries: entries}, wantStored: true},
		"a matching log":        {request: raft.AppendEntriesRequest{PrevLogEntry: 1}, wantStored: true},
		"a rejected entry":      {request: raft.AppendEntriesRequest{Entries: entries}, isRejected: true},
		"only the commit index": {request: raft.AppendEntriesRequest{LeaderCommitIndex: 1}},
		"a heartbeat":           {isHeartbeat: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr, _ := newLink(t, &raft.AppendEntriesResponse{Success: !row.isRejected, LastLog: 9})
			logEnds := map[string]uint64{}
			tr.cfg.Server = fakeServer{term: 1, logEnds: logEnds}
			row.request.Term = 1

			must(t, tr.AppendEntries("there", "there", &row.request, new(raft.AppendEntriesResponse)))

			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if got := tr.AwaitStored(ctx, []string{"other", "there"}, 1, 1); got != row.wantStored {
				t.Errorf("%s: entry 1 counts as stored: %t, want %t", name, got, row.wantStored)
			}
			if isPrepared := row.request.Addr != nil; isPrepared == row.isHeartbeat || logEnds["there"] != 9 {
				t.Errorf("%s: prepared: %t, log ends %v; want all but heartbeats prepared, and the end 9", name, isPrepared, logEnds)
			}
		})
	}
}

func TestSuspendedNodeSendsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, _ := newThinLink(t)
		tr.cfg.Server = fakeServer{term: 1, isSuspended: true}
		if err := tr.send(); !errors.Is(err, errSuspended) {
			t.Errorf("a heartbeat gives %v, want %v", err, errSuspended)
		}
	})
}

func TestFailedAppendIsNotRetriedForAnotherTermOrARemovedMember(t *testing.T) {
	for term, isRemoved := range map[uint64]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			tr, port := newThinLink(t)
			logEnds := map[string]uint64{}
			tr.cfg.Server = fakeServer{term: term, logEnds: logEnds}
			tr.OnPeerChange("there", isRemoved)
			tr.links.recordSuccess("there", maxBatchBytes, time.Second)
			port.cut.Store(true)

			// Raft may pass the response of an earlier call.
			err := tr.AppendEntries("there", "there", &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1}, &raft.AppendEntriesResponse{Success: true})

			if err == nil || len(logEnds) > 0 || len(tr.acks.last) > 0 {
				t.Errorf("an append on a cut link gives %v, log ends %v and acknowledgements %v; want only an error", err, logEnds, tr.acks.last)
			}
			if budget := tr.links.get("there").budget; budget != 0 {
				t.Errorf("after the failure the budget is %d bytes, want Raft's own batches", budget)
			}
		})
	}
}
