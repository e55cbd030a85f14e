package outbound

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

const (
	idleConnTimeout = 90 * time.Second
	releaseTimeout  = time.Second
	// minPingInterval keeps the pings of HTTP/2 as rare as the keep-alives of TCP.
	minPingInterval = 15 * time.Second
)

// Transport is an http.Transport that does not use a connection again after a request has timed out on it. A request
// has timed out if its deadline has passed, or the cause of its cancellation matches context.DeadlineExceeded.
//
// The fields, also those of the http.Transport, may be set before the first request.
type Transport struct {
	*http.Transport
	Dialer *Dialer
	// WrapConn, if set, gets each TCP connection before its first byte.
	WrapConn func(net.Conn) net.Conn
}

// NewTransport returns a transport that speaks HTTP/1.1 and uses no proxy, unless the caller changes that.
func NewTransport(dialer *Dialer) *Transport {
	t := &Transport{Dialer: dialer}
	t.Transport = &http.Transport{
		DialContext:         t.dialPlain,
		DialTLSContext:      t.dialTLS,
		TLSHandshakeTimeout: dialer.Timeout, // inside a proxy's tunnel
		IdleConnTimeout:     idleConnTimeout,
		HTTP2:               &http.HTTP2Config{},

		OnProxyConnectResponse: checkTunnel,
	}
	if !dialer.IsQuiet {
		t.HTTP2.SendPingTimeout = max(dialer.Timeout, minPingInterval)
		t.HTTP2.PingTimeout = dialer.Timeout
	}
	return t
}

func (t *Transport) dialPlain(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := t.Dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return t.newWatchedConn(conn), nil
}

func (t *Transport) dialTLS(ctx context.Context, _, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address) // the race reports a malformed address
	config := cmp.Or(t.TLSClientConfig.Clone(), &tls.Config{})
	config.ServerName = cmp.Or(config.ServerName, host)
	handshake := func(ctx context.Context, raw net.Conn) (net.Conn, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, t.Dialer.Timeout, handshakeTimeoutError{})
		defer cancel()
		conn := tls.Client(t.newWatchedConn(raw), config)
		if err := conn.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, cmp.Or(context.Cause(ctx), err)
		}
		return conn, nil
	}
	return (&race{dialer: t.Dialer, handshake: handshake}).run(ctx, address)
}

// handshakeTimeoutError is a net.Error.
type handshakeTimeoutError struct{}

func (handshakeTimeoutError) Timeout() bool   { return true }
func (handshakeTimeoutError) Temporary() bool { return true }
func (handshakeTimeoutError) Error() string {
	return "TLS handshake timeout: the server is overloaded, or the link drops large packets (check the MTU)"
}

func (t *Transport) newWatchedConn(conn net.Conn) net.Conn {
	socket := conn
	if t.WrapConn != nil {
		conn = t.WrapConn(conn)
	}
	return &watchedConn{Conn: conn, socket: socket, opened: time.Now(), released: make(chan struct{})}
}

// watchedConn is a TCP connection that knows how many requests use it, and how long it has been silent.
type watchedConn struct {
	net.Conn
	socket   net.Conn // Conn without Transport.WrapConn
	opened   time.Time
	heardAt  atomic.Int64 // nanoseconds from opened to the last bytes that arrived
	requests atomic.Int32

	released    chan struct{} // closed when the http.Transport has closed the connection
	releaseOnce sync.Once
}

func (c *watchedConn) Close() error {
	c.releaseOnce.Do(func() { close(c.released) })
	return c.Conn.Close()
}

// abort closes the connection, and waits until the http.Transport has noticed. Until then, HTTP/2 would give it to the
// next request.
func (c *watchedConn) abort() {
	_ = c.Conn.Close()
	select {
	case <-c.released:
	case <-time.After(releaseTimeout):
	}
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.heardAt.Store(int64(time.Since(c.opened)))
	}
	return n, err
}

func (c *watchedConn) measureSilence() time.Duration {
	return time.Since(c.opened) - time.Duration(c.heardAt.Load())
}

// findWatchedConn returns the connection below all layers of TLS, or nil if the caller's own function has dialled it.
func findWatchedConn(conn net.Conn) *watchedConn {
	if secure, ok := conn.(*tls.Conn); ok {
		return findWatchedConn(secure.NetConn())
	}
	watched, _ := conn.(*watchedConn)
	return watched
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	e := &exchange{transport: t, request: req}
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { e.swapConn(findWatchedConn(info.Conn)) }}
	resp, err := t.Transport.RoundTrip(req.WithContext(httptrace.WithClientTrace(req.Context(), trace)))
	if err != nil {
		e.finish(err)
		return nil, err
	}
	resp.Request = req
	if resp.Body == http.NoBody || resp.StatusCode == http.StatusSwitchingProtocols { // callers test the type of such a body
		e.finish(nil)
		return resp, nil
	}

	if conn := e.conn.Load(); conn != nil && resp.ProtoMajor == 1 {
		e.window, _ = req.Context().Value(windowKey{}).(*Window)
		e.window.attach(conn.socket)
	}
	e.body = resp.Body
	resp.Body = e
	return resp, nil
}

// exchange follows one request until its response has been read, and serves as the body of that.
type exchange struct {
	transport *Transport
	request   *http.Request
	conn      atomic.Pointer[watchedConn] // nil before the request has one, and after finish
	body      io.ReadCloser
	window    *Window // may be nil
}

// swapConn counts the request at next and no longer at the connection that it returns. Either may be nil.
func (e *exchange) swapConn(next *watchedConn) *watchedConn {
	if next != nil {
		next.requests.Add(1)
	}
	previous := e.conn.Swap(next)
	if previous != nil {
		previous.requests.Add(-1)
	}
	return previous
}

// finish releases the connection. After a timeout it closes it, with the idle ones, because whatever broke one has
// probably broken all. A connection that other requests share is left to its pings, or without those must be silent.
func (e *exchange) finish(err error) {
	conn := e.swapConn(nil)
	if conn != nil {
		e.window.attach(nil)
	}
	if conn == nil || err == nil || err == io.EOF || !hasTimedOut(e.request.Context()) {
		return
	}
	dialer := e.transport.Dialer
	if conn.requests.Load() == 0 || (dialer.IsQuiet && conn.measureSilence() >= dialer.Timeout/2) {
		dialer.recordSilence(conn.RemoteAddr())
		conn.abort()
		e.transport.CloseIdleConnections()
	}
}

func hasTimedOut(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline() // http.Client.Timeout can end a request just before its context
	return (hasDeadline && !time.Now().Before(deadline)) || errors.Is(context.Cause(ctx), context.DeadlineExceeded)
}

func (e *exchange) Read(p []byte) (int, error) {
	n, err := e.body.Read(p)
	if err != nil {
		e.finish(err)
	}
	return n, err
}

func (e *exchange) Close() error {
	e.finish(nil)
	return e.body.Close()
}
