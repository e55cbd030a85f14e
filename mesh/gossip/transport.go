package gossip

import (
	"bytes"
	"context"
	"errors"
	"log"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-registry/flotilla/internal/network"
)

const (
	maxPacketSize = 64 << 10
	// packetBufferSize is the receive buffer that the UDP socket asks for, so that a burst of gossip is not dropped.
	packetBufferSize = 2 << 20
	// socketRetryDelay follows a failed accept or read, such as one for lack of file descriptors.
	socketRetryDelay = 100 * time.Millisecond
	// maxDialErrors bounds transport.dialErrors, which would otherwise grow as members change addresses.
	maxDialErrors = 1024
)

// transport is a memberlist.Transport on the node's network. Its Shutdown also closes dialled connections. It keeps
// the last dial error of each address, because memberlist returns errors only as text.
type transport struct {
	network network.Network
	log     *log.Logger
	tcp     net.Listener
	udp     net.PacketConn
	packets chan *memberlist.Packet
	streams chan net.Conn

	lifetime  context.Context // ends dials in progress
	stopping  chan struct{}   // closed by Shutdown
	stopOnce  sync.Once       // memberlist.Create may already have called Shutdown when it fails
	receivers sync.WaitGroup

	mu         sync.Mutex
	conns      map[net.Conn]struct{}
	dialErrors map[string]error // last dial error by address; at most maxDialErrors entries
}

// startTransport listens on host and port until Shutdown.
func startTransport(lifetime context.Context, on network.Network, host string, port int, log *log.Logger) (*transport, error) {
	tcp, udp, err := listenTCPAndUDP(on.Stack(), host, port)
	if err != nil {
		return nil, err
	}
	growReadBuffer(udp)
	t := &transport{
		network: on, log: log, tcp: tcp, udp: udp, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn),
		lifetime: lifetime, stopping: make(chan struct{}), conns: map[net.Conn]struct{}{}, dialErrors: map[string]error{},
	}
	t.receivers.Go(func() { t.repeatUntilClosed(t.acceptStream) })
	t.receivers.Go(func() {
		buf := make([]byte, maxPacketSize)
		t.repeatUntilClosed(func() error { return t.receivePacket(buf) })
	})
	return t, nil
}

// listenTCPAndUDP opens a TCP and a UDP socket on the same port. For port 0, the kernel chooses a port that
// is only known to be free for TCP, so the function retries if that port is in use for UDP.
func listenTCPAndUDP(stack network.Stack, host string, port int) (net.Listener, net.PacketConn, error) {
	const maxAttempts = 10
	for attempt := 1; ; attempt++ {
		tcp, err := stack.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
		if err != nil {
			return nil, nil, err
		}
		udp, err := stack.ListenPacket("udp", net.JoinHostPort(host, strconv.Itoa(portOf(tcp))))
		if err == nil {
			return tcp, udp, nil
		}
		_ = tcp.Close()
		if port != 0 || attempt == maxAttempts || !errors.Is(err, syscall.EADDRINUSE) {
			return nil, nil, err
		}
	}
}

func portOf(l net.Listener) int { return l.Addr().(*net.TCPAddr).Port }

// growReadBuffer takes the largest buffer up to packetBufferSize. Linux caps a request, and the BSDs refuse it.
func growReadBuffer(conn net.PacketConn) {
	socket, ok := conn.(*net.UDPConn)
	for size := packetBufferSize; ok && size >= maxPacketSize; size /= 2 {
		if socket.SetReadBuffer(size) == nil {
			return
		}
	}
}

func (t *transport) repeatUntilClosed(receive func() error) {
	for {
		err := receive()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			t.log.Printf("[ERR] memberlist: %v", err)
			time.Sleep(socketRetryDelay)
		}
	}
}

func (t *transport) acceptStream() error {
	conn, err := t.tcp.Accept()
	if err != nil {
		return err
	}
	select {
	case t.streams <- conn:
	case <-t.stopping:
		_ = conn.Close()
	}
	return nil
}

func (t *transport) receivePacket(buf []byte) error {
	n, from, err := t.udp.ReadFrom(buf)
	if err != nil || n == 0 { // memberlist reads the first byte of every packet
		return err
	}
	select {
	case t.packets <- &memberlist.Packet{Buf: bytes.Clone(buf[:n]), From: from, Timestamp: time.Now()}:
	case <-t.stopping:
	}
	return nil
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// FinalAdvertiseAddr implements memberlist.Transport. advertiseAddr has already chosen the address.
func (t *transport) FinalAdvertiseAddr(host string, port int) (net.IP, int, error) {
	ip, err := netip.ParseAddr(host)
	return ip.AsSlice(), port, err
}

// WriteTo implements memberlist.Transport.
func (t *transport) WriteTo(packet []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err == nil {
		_, err = t.udp.WriteTo(packet, net.UDPAddrFromAddrPort(to))
	}
	return time.Now(), err
}

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.lifetime, timeout)
	defer cancel()
	conn, err := t.network.Dial(ctx, network.Gossip, addr)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		if len(t.dialErrors) >= maxDialErrors {
			clear(t.dialErrors)
		}
		t.dialErrors[addr] = err
		return nil, err
	}
	delete(t.dialErrors, addr)
	t.conns[conn] = struct{}{}
	return &trackedConn{Conn: conn, t: t}, nil
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, timeout)
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (t *transport) WriteToAddress(packet []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(packet, a.Addr)
}

// dialError returns the error of the last dial to addr, or nil if it succeeded.
func (t *transport) dialError(addr string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dialErrors[addr]
}

// Shutdown implements memberlist.Transport.
func (t *transport) Shutdown() error {
	t.stopOnce.Do(func() { close(t.stopping) })
	t.mu.Lock()
	for conn := range t.conns {
		_ = conn.Close()
	}
	t.mu.Unlock()
	_ = t.tcp.Close()
	_ = t.udp.Close()
	t.receivers.Wait()
	return nil
}

// trackedConn is a dialled connection that transport.Shutdown closes if it is still open.
type trackedConn struct {
	net.Conn
	t *transport
}

func (c *trackedConn) Close() error {
	c.t.mu.Lock()
	delete(c.t.conns, c.Conn)
	c.t.mu.Unlock()
	return c.Conn.Close()
}
