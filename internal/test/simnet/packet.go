package simnet

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"time"
)

// maxQueuedPackets is the most datagrams that wait for a reader. Further ones are dropped.
const maxQueuedPackets = 1024

// ListenPacket is net.ListenPacket for UDP. In memory, the result supports no deadlines.
func (n *Network) ListenPacket(network, address string) (net.PacketConn, error) {
	if !n.isSimulated {
		if _, err := resolveAddress(address); err != nil { // package net would send a made-up name to DNS
			return nil, &net.OpError{Op: "listen", Net: network, Err: err}
		}
		socket, err := net.ListenPacket(network, address)
		if err != nil {
			return nil, err
		}
		_, err = n.bind("udp", socket.LocalAddr().String(), socket)
		return linkedPacketConn{socket, n}, err
	}
	c := &packetConn{host: n, queue: make(chan packet, maxQueuedPackets), closed: make(chan struct{})}
	var err error
	if c.at, err = n.bind("udp", address, c); err != nil {
		return nil, err
	}
	return linkedPacketConn{c, n}, nil
}

// linkedPacketConn drops or delays each datagram as its link requires.
type linkedPacketConn struct {
	net.PacketConn
	host *Network
}

func (c linkedPacketConn) WriteTo(p []byte, addr net.Addr) (int, error) {
	to, err := resolveAddress(addr.String())
	if err != nil {
		return 0, err
	}
	target := c.host.findBinding("udp", to)
	l := c.host.findLink(c.host.name, target.host)
	isRouted := to.Addr().IsLoopback() || len(c.host.LocalIPs()) > 0
	if !isRouted || l.isCut.Load() || l.isHeld.Load() || l.drawLoss(1) || l.isTooLarge(len(p)+udpHeaderSize) {
		return len(p), nil
	}
	c.host.chargeDatagram(target.host, len(p))
	p = bytes.Clone(p)
	time.AfterFunc(c.host.latency()+time.Duration(l.delay.Load()), func() {
		_, _ = c.PacketConn.WriteTo(p, net.UDPAddrFromAddrPort(to))
	})
	return len(p), nil
}

type packet struct {
	data []byte
	from net.Addr
}

// packetConn is a UDP socket in memory.
type packetConn struct {
	host      *Network
	at        endpoint
	queue     chan packet
	closed    chan struct{}
	closeOnce sync.Once
}

// WriteTo takes ownership of p.
func (c *packetConn) WriteTo(p []byte, addr net.Addr) (int, error) {
	if receiver, ok := c.host.findBinding("udp", addr.(*net.UDPAddr).AddrPort()).socket.(*packetConn); ok {
		select {
		case receiver.queue <- packet{p, c.LocalAddr()}:
		default:
		}
	}
	return len(p), nil
}

func (c *packetConn) ReadFrom(p []byte) (int, net.Addr, error) {
	select {
	case received := <-c.queue:
		return copy(p, received.data), received.from, nil
	case <-c.closed:
		return 0, nil, net.ErrClosed
	}
}

func (c *packetConn) Close() error {
	c.closeOnce.Do(func() {
		c.host.unbind(c.at)
		close(c.closed)
	})
	return nil
}

func (c *packetConn) LocalAddr() net.Addr              { return net.UDPAddrFromAddrPort(c.at.addr) }
func (c *packetConn) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (c *packetConn) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (c *packetConn) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }
