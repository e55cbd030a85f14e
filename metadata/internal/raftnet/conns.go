package raftnet

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// streamLayer implements raft.StreamLayer. A server's Raft address is its UUID, like its ID, and
// dial resolves the current network address. A node can therefore move without a configuration
// change.
//
// raft.NetworkTransport does not close its inbound connections on Close, so streamLayer tracks them,
// closes them and waits for their handlers.
type streamLayer struct {
	id       string
	listener net.Listener
	dial     func(id string, timeout time.Duration) (net.Conn, error)

	accepted chan acceptResult
	done     chan struct{}
	loops    sync.WaitGroup // acceptLoop and Transport.filterInboundRPCs
	handlers sync.WaitGroup // Raft's handler goroutines, one per inbound connection

	mu     sync.Mutex
	closed bool
	open   map[*raftConn]struct{}
}

type acceptResult struct {
	conn net.Conn
	err  error
}

// raftConn is an inbound or outbound Raft connection whose deadlines adapt to slow links.
type raftConn struct {
	net.Conn
	layer   *streamLayer
	inbound bool
	to      string // UUID of the dialled member; "" if inbound
	once    sync.Once

	// deadline and sent describe the current outbound RPC, and belong to its goroutine.
	deadline time.Time
	sent     int

	requestStarted bool // part of an inbound request has arrived; belongs to the handler goroutine

	lastProgress atomic.Int64 // when the current RPC began or last sent data, in Unix nanoseconds
}

const (
	writeChunkSize = 32 << 10
	minLinkRate    = 4 << 10 // slowest supported link, in bytes per second
)

// memberAddr is a net.Addr that holds a member's UUID.
type memberAddr string

func (memberAddr) Network() string  { return "flotilla" }
func (a memberAddr) String() string { return string(a) }

// newStreamLayer takes ownership of lis and starts accepting connections.
func newStreamLayer(id string, lis net.Listener, dial func(string, time.Duration) (net.Conn, error)) *streamLayer {
	s := &streamLayer{
		id: id, listener: lis, dial: dial,
		accepted: make(chan acceptResult), done: make(chan struct{}),
		open: make(map[*raftConn]struct{}),
	}
	s.loops.Go(s.acceptLoop)
	return s
}

func (s *streamLayer) acceptLoop() {
	for {
		conn, err := s.listener.Accept()
		select {
		case s.accepted <- acceptResult{conn, err}: // after an error, Raft backs off before it calls Accept again
		case <-s.done:
			if conn != nil {
				conn.Close()
			}
			return
		}
	}
}

// Accept implements net.Listener.
func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-s.accepted:
		if c.err != nil {
			return nil, c.err
		}
		return s.track(c.conn, true, "")
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Dial implements raft.StreamLayer. A connection to this node itself, by which a sole voter elects itself, uses an
// in-memory pipe, because the peer port may not be served yet.
func (s *streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if string(address) != s.id {
		conn, err := s.dial(string(address), timeout)
		if err != nil {
			return nil, err
		}
		return s.track(conn, false, string(address))
	}
	near, far := net.Pipe()
	select {
	case s.accepted <- acceptResult{conn: far}:
		return s.track(near, false, s.id)
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener. It returns this node's UUID.
func (s *streamLayer) Addr() net.Addr { return memberAddr(s.id) }

// track wraps conn and registers it, so that Close can close it.
func (s *streamLayer) track(conn net.Conn, inbound bool, to string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		conn.Close()
		return nil, net.ErrClosed
	}
	st := &raftConn{Conn: conn, layer: s, inbound: inbound, to: to}
	s.open[st] = struct{}{}
	if inbound {
		s.handlers.Add(1)
	}
	return st, nil
}

// SetDeadline implements net.Conn. Raft calls it at the start of each outbound RPC, and never on
// inbound connections.
func (st *raftConn) SetDeadline(t time.Time) error {
	st.deadline = t
	st.sent = 0
	st.lastProgress.Store(time.Now().UnixNano())
	return st.Conn.SetDeadline(t)
}

// Read implements net.Conn. An inbound connection may idle between RPCs, but a started request must
// keep arriving. Raft reads a snapshot on the goroutine that also answers votes, so a vanished
// sender would block it.
func (st *raftConn) Read(p []byte) (int, error) {
	if !st.inbound {
		return st.Conn.Read(p)
	}
	end := time.Time{}
	if st.requestStarted {
		end = time.Now().Add(rpcTimeout)
	}
	if err := st.Conn.SetReadDeadline(end); err != nil {
		return 0, err
	}
	n, err := st.Conn.Read(p)
	st.requestStarted = st.requestStarted || n > 0
	return n, err
}

// Write implements net.Conn. Each chunk extends the deadline of the RPC, including its response,
// because much of the data may still be in local socket buffers. An entry of several megabytes thus
// crosses any link that makes progress, while small RPCs such as heartbeats still detect a dead link
// quickly.
func (st *raftConn) Write(p []byte) (n int, err error) {
	st.requestStarted = false // on an inbound connection, a write is the response and ends the request
	for err == nil && n < len(p) {
		var k int
		k, err = st.Conn.Write(p[n:min(len(p), n+writeChunkSize)])
		n += k
		if err == nil {
			err = st.extendDeadline(k)
		}
	}
	return n, err
}

// extendDeadline adds sent to the bytes of the current RPC, and extends the deadline so that all of them can
// be delivered at minLinkRate.
func (st *raftConn) extendDeadline(sent int) error {
	if st.deadline.IsZero() {
		return nil
	}
	now := time.Now()
	st.lastProgress.Store(now.UnixNano())
	st.sent += sent
	end := now.Add(rpcTimeout + time.Duration(st.sent)*time.Second/minLinkRate)
	if !end.After(st.deadline) {
		return nil
	}
	st.deadline = end
	return st.Conn.SetDeadline(end)
}

// abortStalledCalls fails the RPCs to member id that have made no progress since the given time.
// Call it when the link has recovered: a new RPC is faster than waiting for TCP to retransmit.
func (s *streamLayer) abortStalledCalls(id string, since time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for st := range s.open {
		if st.to == id && st.lastProgress.Load() < since.UnixNano() {
			_ = st.Conn.SetDeadline(time.Now()) // the next RPC on this connection sets a new deadline
		}
	}
}

// Close implements net.Conn. On an inbound connection it marks the handler as finished, because
// Raft's handler closes the connection last.
func (st *raftConn) Close() error {
	err := st.Conn.Close()
	st.once.Do(func() {
		st.layer.mu.Lock()
		delete(st.layer.open, st)
		st.layer.mu.Unlock()
		if st.inbound {
			st.layer.handlers.Done()
		}
	})
	return err
}

// closeInboundAndRemoved closes outbound connections to removed members, and all inbound
// connections. Inbound peers are authenticated only when they connect; members reconnect
// automatically, and removed nodes are rejected.
func (s *streamLayer) closeInboundAndRemoved(isRemoved func(id string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for st := range s.open {
		if st.inbound || isRemoved(st.to) {
			st.Conn.Close()
		}
	}
}

// Close implements net.Listener. It closes the listener and all connections. It does not wait for
// the handlers, because Raft calls it with a lock held.
func (s *streamLayer) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	close(s.done)
	err := s.listener.Close()
	for st := range s.open {
		st.Conn.Close()
	}
	return err
}

// wait blocks until all goroutines of the stream layer have ended. Call it after Close.
func (s *streamLayer) wait() {
	s.loops.Wait()
	s.handlers.Wait()
}
