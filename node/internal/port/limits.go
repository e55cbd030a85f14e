package port

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxClients limits the connections of the public port on any machine. A site's poll counts as a quarter.
	maxClients = 16 << 10
	// FilesPerClient is how many file descriptors a request may use. A site's poll uses one.
	FilesPerClient = 4
	// bytesPerClient is the memory of a connection, and the least that package api charges for a request.
	bytesPerClient = 64 << 10
	// One in spareShare connections is beyond what admitted requests can occupy. These carry probes and refusals.
	spareShare = 16
	// A connection cannot be evicted for firstRequestDelay after it was opened, and for nextRequestDelay after a
	// request. Otherwise the connections of a burst would evict each other, and a probe among them. The first is
	// shorter than the timeout of the chart's probes.
	firstRequestDelay, nextRequestDelay = 3 * time.Second, 500 * time.Millisecond
	// maxBusyWait is how long a new connection waits while all others carry requests. It outlasts a refusal.
	maxBusyWait = 2 * time.Second
)

// ConnLimiter keeps connections from exhausting the memory, and the file descriptors that the node needs to write
// blobs and the Raft log. At the limit, a new connection evicts the one that has been idle longest, whose
// client can reconnect. There is no limit per address, because all clients behind a proxy share one.
type ConnLimiter struct {
	files        int64 // descriptors for all clients together
	memory       Memory
	waitingPolls atomic.Pointer[func() int64]
	closed       chan struct{} // capacity 1; signals that a connection has ended

	mu     sync.Mutex                 // guards the fields below
	open   map[net.Conn]*list.Element // each connection's element in unused or idle; nil during a request
	unused list.List                  // of idleConn: those before their first request, oldest first
	idle   list.List                  // of idleConn: those between requests, longest idle first
}

type idleConn struct {
	conn        net.Conn
	evictableAt time.Time
}

// connActivity is the kernel's view of a connection.
type connActivity struct {
	sinceSent     time.Duration // the age of the connection, if nothing was sent
	receivedBytes uint64
	unreadBytes   int
}

// isHandshaking reports whether the client of conn, which has made no request yet, has begun a TLS handshake.
func isHandshaking(conn net.Conn, a connActivity) bool {
	const minClientHelloSize = 64
	return conn != unwrapTLS(conn) && a.receivedBytes >= minClientHelloSize
}

// NewConnLimiter returns a limiter for so many descriptors and so much memory. waitingPolls counts the open
// polls of sites.
func NewConnLimiter(maxOpenFiles uint64, memory Memory, waitingPolls func() int64) *ConnLimiter {
	c := &ConnLimiter{
		files: int64(min(maxOpenFiles, maxClients*FilesPerClient)), memory: memory,
		closed: make(chan struct{}, 1), open: map[net.Conn]*list.Element{},
	}
	c.CountPollsWith(waitingPolls)
	return c
}

// CountPollsWith replaces waitingPolls, for a port that outlives its node.
func (c *ConnLimiter) CountPollsWith(waitingPolls func() int64) { c.waitingPolls.Store(&waitingPolls) }

// RequestMemory and RequestFiles are the budget of the admission limit. They leave out the spare connections.
func (c *ConnLimiter) RequestMemory() int64 { return c.memory.Bytes - c.memory.Bytes/spareShare }
func (c *ConnLimiter) RequestFiles() int64  { return c.files - c.files/spareShare }

// MaxSitePolls and MaxSiteDownloads are the shares of edge sites. Together they leave room for other clients.
func (c *ConnLimiter) MaxSitePolls() int {
	return int(min(c.files/2, min(c.connsInMemory(), maxClients)*3/4))
}

func (c *ConnLimiter) MaxSiteDownloads() int {
	return int(min(c.files/FilesPerClient/8, c.connsInMemory()/16))
}

func (c *ConnLimiter) connsInMemory() int64 { return c.memory.Bytes / bytesPerClient }

// maxConns returns the current limit of connections, which grows as more of them are polls.
func (c *ConnLimiter) maxConns() int {
	waitingPolls := *c.waitingPolls.Load()
	return int(min((c.files+(FilesPerClient-1)*waitingPolls())/FilesPerClient, c.connsInMemory()))
}

// TrackConnState is the http.Server.ConnState hook.
func (c *ConnLimiter) TrackConnState(conn net.Conn, state http.ConnState) {
	if state == http.StateNew {
		c.acceptConn(conn)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e, isOpen := c.open[conn]
	if !isOpen {
		return
	}
	if e != nil {
		c.unused.Remove(e) // a list ignores the elements of another
		c.idle.Remove(e)
	}
	switch state {
	case http.StateIdle:
		c.open[conn] = c.idle.PushBack(idleConn{conn, time.Now().Add(idleDelay(conn))})
	case http.StateActive:
		c.open[conn] = nil
	default:
		delete(c.open, conn)
		select {
		case c.closed <- struct{}{}:
		default:
		}
	}
}

// acceptConn waits until there is room for conn, and closes it if all others stay busy. It blocks the server's
// accept loop, so further connections wait in the kernel's queue, where they cost little. The time in that queue
// counts, so that any number of stalled connections delays a probe by firstRequestDelay only once. It does not
// count for a handshake or a whole request, which has been waiting for this node.
func (c *ConnLimiter) acceptConn(conn net.Conn) {
	for began := time.Now(); ; {
		delay := firstRequestDelay
		if a := readActivity(unwrapTLS(conn)); a.sinceSent > nextRequestDelay && !isHandshaking(conn, a) && !hasUnreadRequest(conn) {
			delay -= a.sinceSent
		}
		c.mu.Lock()
		// Unused connections usually make room soon, by a refusal or an eviction.
		isOverdue := time.Since(began) >= firstRequestDelay || (time.Since(began) >= nextRequestDelay && c.unused.Len() == 0)
		hasRoom := len(c.open) < c.maxConns() || c.evictUnused() || c.evictFirst(&c.idle, isOverdue)
		if hasRoom {
			c.open[conn] = c.unused.PushBack(idleConn{conn, time.Now().Add(delay)})
		}
		count := len(c.open)
		areAllBusy := c.unused.Len()+c.idle.Len() == 0
		c.mu.Unlock()
		switch {
		case hasRoom:
			if c.memory.IsConfined {
				limitUnsentBytes(unwrapTLS(conn), c.memory.maxUnsentBytes(count))
			}
			return
		case areAllBusy && time.Since(began) >= maxBusyWait:
			closeWithoutTLSAlert(conn)
			return
		}
		select {
		case <-c.closed:
		case <-time.After(nextRequestDelay / 10):
		}
	}
}

// evictUnused is evictFirst for the connections before their first request. It spares TLS handshakes, which take
// seconds in a burst or on a lossy link; readHeaderTimeout limits them. The caller holds c.mu.
func (c *ConnLimiter) evictUnused() bool {
	now := time.Now()
	for e := c.unused.Front(); e != nil && !now.Before(e.Value.(idleConn).evictableAt); e = c.unused.Front() {
		conn := e.Value.(idleConn).conn
		if !isHandshaking(conn, readActivity(unwrapTLS(conn))) {
			return c.evictFirst(&c.unused, false)
		}
		e.Value = idleConn{conn, now.Add(firstRequestDelay)}
		c.unused.MoveToBack(e)
	}
	return false
}

// evictFirst closes the first connection of conns if it is evictable, and reports whether it did. ignoresDelay
// keeps clients that never pause for long from shutting others out. Otherwise a connection stays if this node has
// been too busy to read its request. The caller holds c.mu.
func (c *ConnLimiter) evictFirst(conns *list.List, ignoresDelay bool) bool {
	e := conns.Front()
	if e == nil {
		return false
	}
	first := e.Value.(idleConn)
	if !ignoresDelay && (time.Now().Before(first.evictableAt) || readActivity(unwrapTLS(first.conn)).unreadBytes > 0) {
		return false
	}
	conns.Remove(e)
	delete(c.open, first.conn)
	closeWithoutTLSAlert(first.conn)
	return true
}

// idleDelay returns how long conn cannot be evicted once it is idle. With HTTP/2 it is so before its first request.
func idleDelay(conn net.Conn) time.Duration {
	if secure, ok := conn.(*tls.Conn); ok && secure.ConnectionState().NegotiatedProtocol == "h2" {
		return firstRequestDelay
	}
	return nextRequestDelay
}

// closeWithoutTLSAlert closes conn without sending the TLS close_notify alert, which could block.
func closeWithoutTLSAlert(conn net.Conn) { _ = unwrapTLS(conn).Close() }

func unwrapTLS(conn net.Conn) net.Conn {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok { // TLS, and the batches below it
		return unwrapTLS(secure.NetConn())
	}
	return conn
}
