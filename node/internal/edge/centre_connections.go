package edge

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// lentSilenceTimeout closes a lent connection on which nothing arrives. It stands in for the pings
// with which the copier finds that one of its own is dead.
const lentSilenceTimeout = 25 * time.Second

// lentWindow is the least TCP window of a lent connection. The default of 64 KiB grows only while data arrives
// in order, so each packet that is lost in the first seconds would stop the sender for a round trip.
const lentWindow = 1 << 20

var errNoLentConnection = errors.New("no connection of a poll is free")

// centreConnections are those of polls and reports. They have no TCP keep-alives and no HTTP/2 pings,
// which would triple the cost of an idle site; the timeout of each poll finds a dead connection instead.
//
// The connection that has brought a new list is lent to the copier, which so saves the two round trips
// of the handshakes. The next poll opens another, so that it never waits behind the bytes of a blob.
type centreConnections struct {
	network network.Network
	tls     *tls.Config
	// A connection counts for bytes until it is lent, and then for lentBytes.
	bytes, lentBytes outbound.Meter

	own  atomic.Pointer[connectionPool]
	lent atomic.Pointer[connectionPool] // nil if there is none
}

func newCentreConnections(on network.Network, ca []byte) *centreConnections {
	c := &centreConnections{network: on}
	c.tls = &tls.Config{MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(4)}
	if len(ca) > 0 {
		c.tls.RootCAs, _ = x509.SystemCertPool()
		if c.tls.RootCAs == nil {
			c.tls.RootCAs = x509.NewCertPool()
		}
		c.tls.RootCAs.AppendCertsFromPEM(ca)
	}
	c.own.Store(c.newPool())
	return c
}

func (c *centreConnections) newPool() *connectionPool {
	p := &connectionPool{bytes: &c.bytes, open: map[*pooledConn]bool{}}
	p.transport = c.network.NewTransport(network.Centre, c.tls)
	p.transport.Proxy = http.ProxyFromEnvironment
	p.transport.ForceAttemptHTTP2 = true
	p.transport.IdleConnTimeout = 30 * time.Second
	p.transport.MaxResponseHeaderBytes = 64 << 10
	p.transport.HTTP2.MaxEncoderHeaderTableSize = sitelist.HeaderTableSize
	p.transport.WrapConn = p.add
	p.transport.DialContext = p.refuseOnceLent(p.transport.DialContext)
	p.transport.DialTLSContext = p.refuseOnceLent(p.transport.DialTLSContext)
	return p
}

// lendToCopier hands the open connections over to RoundTrip, and starts a new pool for the site's own
// requests. Connections that were lent earlier may still carry downloads, and close once they have received
// nothing for lentSilenceTimeout.
func (c *centreConnections) lendToCopier() {
	p := c.own.Swap(c.newPool())
	p.isLent.Store(true)
	for _, conn := range p.listOpen() {
		conn.extendDeadline() // also of the read that is waiting
		conn.MoveTo(&c.lentBytes)
		growReceiveBuffer(conn.MeteredConn.Conn, lentWindow)
	}
	c.lent.Store(p)
}

// RoundTrip sends a request of the copier over a lent connection. It fails at once if none is free.
func (c *centreConnections) RoundTrip(req *http.Request) (*http.Response, error) {
	p := c.lent.Load()
	if p == nil {
		return nil, errNoLentConnection
	}
	req = req.Clone(req.Context())
	req.Header.Set("Accept-Encoding", "identity") // the transport would ask for gzip, and hide the length
	return p.transport.RoundTrip(req)
}

// closeLent also ends running downloads. With HTTP/2, nothing else stops the bytes that the centre has queued.
func (c *centreConnections) closeLent() { c.lent.Swap(nil).close() }

func (c *centreConnections) close() {
	c.closeLent()
	c.own.Load().close()
}

// connectionPool is a transport with its connections. Once it is lent, it opens no more.
type connectionPool struct {
	transport *outbound.Transport
	bytes     *outbound.Meter // of new connections
	isLent    atomic.Bool

	mu   sync.Mutex // guards open
	open map[*pooledConn]bool
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func (p *connectionPool) refuseOnceLent(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		if p.isLent.Load() {
			return nil, errNoLentConnection
		}
		return dial(ctx, network, address)
	}
}

func (p *connectionPool) add(raw net.Conn) net.Conn {
	conn := &pooledConn{p.bytes.Wrap(raw), p}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[conn] = true
	return conn
}

func (p *connectionPool) listOpen() (conns []*pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for conn := range p.open {
		conns = append(conns, conn)
	}
	return conns
}

// close closes all connections. p may be nil.
func (p *connectionPool) close() {
	if p == nil {
		return
	}
	p.transport.CloseIdleConnections()
	for _, conn := range p.listOpen() {
		_ = conn.Close()
	}
}

// pooledConn is a connection of a connectionPool.
type pooledConn struct {
	*outbound.MeteredConn
	pool *connectionPool
}

func (c *pooledConn) extendDeadline() {
	_ = c.SetReadDeadline(time.Now().Add(lentSilenceTimeout)) // fails only if c is closed
}

func (c *pooledConn) Read(p []byte) (int, error) {
	if c.pool.isLent.Load() {
		c.extendDeadline()
	}
	return c.MeteredConn.Read(p)
}

func (c *pooledConn) Close() error {
	c.pool.mu.Lock()
	delete(c.pool.open, c)
	c.pool.mu.Unlock()
	return c.MeteredConn.Close()
}
