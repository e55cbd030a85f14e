package network

import (
	"context"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// Stack is the part of package net that a node uses.
type Stack interface {
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
	DialWith(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	// LocalIPs returns the addresses of all interfaces.
	LocalIPs() []net.IP
	// SourceIP returns the source address of packets to target, without sending one. It returns nil if there is no
	// route, or target is on loopback.
	SourceIP(ctx context.Context, target string) net.IP
}

// Network is the network of a node. The zero value is that of the operating system.
type Network struct{ stack Stack }

// New returns a network that uses stack in place of the operating system.
func New(stack Stack) Network { return Network{stack} }

// Stack returns the stack, for listeners and lookups. Connections are opened with Dial or Dialer.
func (n Network) Stack() Stack {
	if n.stack == nil {
		return system{}
	}
	return n.stack
}

// Purpose says what is at the other end of a connection.
type Purpose int

// These are all the connections that a node opens.
const (
	Peer     Purpose = iota // the peer port of another node
	Gossip                  // the gossip port of another node
	Centre                  // the centre that a site polls
	External                // an upstream, an identity provider or a webhook's receiver
)

// Timeout returns the time that opening a connection may take. HTTPS clients allow the same again for the handshake.
func (p Purpose) Timeout() time.Duration {
	switch p {
	case Peer: // another member can usually take its place
		return 5 * time.Second
	case Centre: // a site's link may be a saturated satellite link
		return 20 * time.Second
	}
	return 10 * time.Second
}

// Dial opens a TCP connection to address.
func (n Network) Dial(ctx context.Context, purpose Purpose, address string) (net.Conn, error) {
	return n.Dialer(purpose, nil)(ctx, "tcp", address)
}

// Dialer returns a function for http.Transport.DialContext. checkIP may be nil. It gets each address after name
// resolution and before any packet is sent, so no DNS name can lead to an address that it refuses.
func (n Network) Dialer(purpose Purpose, checkIP func(ip string) error) func(context.Context, string, string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: purpose.Timeout()}
	if purpose == Centre {
		dialer.KeepAlive = -1 // keep-alives would triple the traffic of an idle site
	}
	if checkIP != nil {
		dialer.Control = func(_, address string, _ syscall.RawConn) error {
			ip, _, err := net.SplitHostPort(address)
			if err != nil {
				return err
			}
			return checkIP(ip)
		}
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return n.Stack().DialWith(ctx, dialer, network, address)
	}
}
