package simnet

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// redialInterval is how often a dial tries a held link again.
	redialInterval = 200 * time.Millisecond
	// backlog is the most connections that wait for Accept.
	backlog = 4096
)

// Listen is net.Listen for TCP.
func (n *Network) Listen(network, address string) (net.Listener, error) {
	if !n.isSimulated {
		if _, err := resolveAddress(address); err != nil { // package net would send a made-up name to DNS
			return nil, &net.OpError{Op: "listen", Net: network, Err: err}
		}
		socket, err := net.Listen(network, address)
		if err != nil {
			return nil, err
		}
		_, err = n.bind("tcp", socket.Addr().String(), socket)
		return socket, err
	}
	l := &listener{fabric: n.fabric, queue: make(chan *conn, backlog)}
	var err error
	if l.at, err = n.bind("tcp", address, l); err != nil {
		return nil, err
	}
	return l, nil
}

// DialContext is net.Dialer.DialContext for TCP.
func (n *Network) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return n.DialWith(ctx, &net.Dialer{}, network, address)
}

// DialWith is DialContext with the Timeout and Control of dialer. Control gets no socket.
func (n *Network) DialWith(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error) {
	if dialer.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dialer.Timeout)
		defer cancel()
	}
	to, err := resolveAddress(address)
	if err == nil && dialer.Control != nil {
		err = dialer.Control(network, to.String(), nil)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	c, err := n.connect(ctx, to)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	return c, nil
}

var errRefused = os.NewSyscallError("connect", syscall.ECONNREFUSED)

func (n *Network) connect(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	target := n.findBinding("tcp", to)
	l := n.findLink(n.name, target.host)
	err := sleep(ctx, 2*(n.latency()+time.Duration(l.delay.Load()))+l.drawLossDelay(2, synTimeout))
	for err == nil && (l.isHeld.Load() || n.isVacant(to.Addr())) {
		err = sleep(ctx, redialInterval)
	}
	switch {
	case err != nil:
		return nil, err
	case l.isCut.Load():
		return nil, errRefused
	case !n.isSimulated:
		return n.connectSocket(ctx, l, to)
	case target.socket == nil:
		return nil, errRefused
	}
	from := netip.IPv6Loopback()
	if to.Addr().Is4() {
		from = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	if n.nic.source.IsValid() {
		from = n.nic.source
	}
	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, n.allocatePort()))
	near, far := n.newConnPair(l, local, net.TCPAddrFromAddrPort(to))
	n.attachFlows(near, target.host)
	if !target.socket.(*listener).enqueue(far) {
		return nil, errors.Join(errRefused, near.Close(), far.Close())
	}
	return near, nil
}

// connectSocket relays a connection in memory to a socket, so that links behave as they do in simulated time. Both
// goroutines end when the connection is closed.
func (n *Network) connectSocket(ctx context.Context, l *link, to netip.AddrPort) (net.Conn, error) {
	if !to.Addr().IsLoopback() && !to.Addr().IsUnspecified() {
		return nil, os.NewSyscallError("connect", syscall.ENETUNREACH)
	}
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return nil, errors.Unwrap(err) // the caller adds the operation again
	}
	near, far := n.newConnPair(l, socket.LocalAddr(), socket.RemoteAddr())
	sent := make(chan struct{})
	go func() {
		_, err := io.Copy(far, socket)
		if err == nil { // a server that refuses a large request ends only its own stream, so that the client can read the answer
			_ = far.CloseWrite()
			<-sent
		}
		_ = far.Close()
		_ = socket.Close()
	}()
	go func() {
		_, _ = io.Copy(socket, far)
		close(sent)
		_ = socket.(*net.TCPConn).CloseWrite()
		near.in.awaitReaderClosed() // until then, the socket may deliver an answer
		_ = socket.Close()
	}()
	return near, nil
}

// listener is a TCP listener in memory.
type listener struct {
	fabric *fabric
	at     endpoint
	queue  chan *conn

	mu       sync.Mutex // orders sending on queue and closing it
	isClosed bool
}

func (l *listener) enqueue(c *conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed || len(l.queue) == backlog {
		return false
	}
	l.queue <- c
	return true
}

func (l *listener) Accept() (net.Conn, error) {
	c, ok := <-l.queue
	if !ok {
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
	return c, nil
}

func (l *listener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed {
		return net.ErrClosed
	}
	l.isClosed = true
	l.fabric.unbind(l.at)
	close(l.queue)
	for c := range l.queue {
		c.reset()
	}
	return nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at.addr) }
