package port

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// maxClients limits the connections and the concurrent requests of the public port, for their memory.
	maxClients = 16 << 10
	// FilesPerClient is how many file descriptors a request may use. A site's poll uses one.
	FilesPerClient = 4
)

// ConnLimiter keeps clients from exhausting the file descriptors that the node needs to write blobs
// and the Raft log. At the limit, a new connection evicts the one that has been idle longest, whose
// client can reconnect. There is no limit per address, because all clients behind a proxy share one.
type ConnLimiter struct {
	files        int64 // descriptors for all clients together
	waitingPolls func() int64

	mu   sync.Mutex                 // guards the fields below
	open map[net.Conn]*list.Element // each connection's element in idle; nil during a request
	idle list.List                  // idle connections (net.Conn), longest idle first
}

// NewConnLimiter returns a limiter for so many descriptors. waitingPolls counts the open polls of sites.
func NewConnLimiter(maxOpenFiles uint64, waitingPolls func() int64) *ConnLimiter {
	files := int64(min(maxOpenFiles, maxClients*FilesPerClient))
	return &ConnLimiter{files: files, waitingPolls: waitingPolls, open: map[net.Conn]*list.Element{}}
}

// MaxSitePolls and MaxSiteDownloads are the shares of edge sites. Together they leave room for at least
// an eighth of the other clients.
func (c *ConnLimiter) MaxSitePolls() int     { return int(min(c.files/2, maxClients*3/4)) }
func (c *ConnLimiter) MaxSiteDownloads() int { return int(c.files / FilesPerClient / 8) }

// maxConns returns the current limit of connections, which grows as more of them are polls.
func (c *ConnLimiter) maxConns() int {
	return int(min((c.files+(FilesPerClient-1)*c.waitingPolls())/FilesPerClient, maxClients))
}

// TrackConnState is the http.Server.ConnState hook. At the limit, it closes a new connection if no
// idle one can be evicted.
func (c *ConnLimiter) TrackConnState(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.open[conn]; e != nil {
		c.idle.Remove(e)
	}
	switch state {
	case http.StateNew:
		if len(c.open) >= c.maxConns() && !c.evictIdleConn() {
			closeWithoutTLSAlert(conn)
			return
		}
		c.open[conn] = c.idle.PushBack(conn)
	case http.StateIdle:
		c.open[conn] = c.idle.PushBack(conn)
	case http.StateActive:
		c.open[conn] = nil
	default:
		delete(c.open, conn)
	}
}

// evictIdleConn closes the connection that has been idle longest, and reports whether there was one.
// The caller holds c.mu.
func (c *ConnLimiter) evictIdleConn() bool {
	e := c.idle.Front()
	if e == nil {
		return false
	}
	conn := c.idle.Remove(e).(net.Conn)
	delete(c.open, conn)
	closeWithoutTLSAlert(conn)
	return true
}

// closeWithoutTLSAlert closes conn without sending the TLS close_notify alert, which could block.
func closeWithoutTLSAlert(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	_ = conn.Close()
}

// LimitRequests wraps h so that a new request waits while the requests in progress could use up all file
// descriptors. Limiting connections is not enough, because one HTTP/2 connection can carry hundreds of
// requests.
func (c *ConnLimiter) LimitRequests(h http.Handler) http.Handler {
	files := semaphore.NewWeighted(c.files)
	filesPerPoll := max(1, c.files/maxClients) // above one where memory is the tighter limit
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		weight := int64(FilesPerClient)
		if r.URL.Path == sitelist.ListPath {
			weight = filesPerPoll
		}
		if files.TryAcquire(weight) || files.Acquire(r.Context(), weight) == nil {
			defer files.Release(weight)
			h.ServeHTTP(w, r)
		}
	})
}
