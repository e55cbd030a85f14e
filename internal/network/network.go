package network

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"time"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// Stack is the part of package net that a node uses.
type Stack interface {
	outbound.Stack
	Listen(network, address string) (net.Listener, error)
	ListenPacket(network, address string) (net.PacketConn, error)
	// LocalIPs returns the addresses of all interfaces.
	LocalIPs() []net.IP
	// SourceIP returns the source address of packets to target, without sending one. It returns nil if there is no
	// route, or target is on loopback.
	SourceIP(ctx context.Context, target string) net.IP
}

// Network is the network of a node. The zero value is that of the operating system.
type Network struct {
	stack   Stack
	knownIP func(address string) netip.Addr
}

// New returns a network that uses stack in place of the operating system.
func New(stack Stack) Network { return Network{stack: stack} }

// WithKnownIPs returns a network that dials a name:port at the address that find returns, if that is valid. It asks DNS
// only if that address fails or is slow.
func (n Network) WithKnownIPs(find func(address string) netip.Addr) Network {
	n.knownIP = find
	return n
}

// Stack returns the stack, for listeners and lookups. Connections are opened with Dial or NewTransport.
func (n Network) Stack() Stack {
	if n.stack == nil {
		return system{}
	}
	return n.stack
}

// Purpose says what is at the other end of a connection.
type Purpose int

// These are all the connections that nodes and commands open.
const (
	Peer     Purpose = iota // the peer port of another node
	Gossip                  // the gossip port of another node
	Centre                  // the centre that a site polls
	Command                 // a mesh or the Kubernetes API, for a command or the agent
	External                // an upstream, an identity provider or a webhook's receiver
)

// Timeout returns the time that opening a connection may take. HTTPS clients allow the same again for the handshake.
func (p Purpose) Timeout() time.Duration {
	switch p {
	case Peer: // another member can usually take its place
		return 5 * time.Second
	case Centre: // a site's link may be a saturated satellite link
		return 20 * time.Second
	case Command:
		return outbound.DefaultTimeout
	}
	return 10 * time.Second
}

// Dial opens a TCP connection to address.
func (n Network) Dial(ctx context.Context, purpose Purpose, address string) (net.Conn, error) {
	return n.newDialer(purpose).DialContext(ctx, "tcp", address)
}

// NewTransport returns an HTTP transport, which the caller may adjust before its first request. config may be nil.
func (n Network) NewTransport(purpose Purpose, config *tls.Config) *outbound.Transport {
	transport := outbound.NewTransport(n.newDialer(purpose))
	transport.TLSClientConfig = config.Clone() // HTTP/2 adds itself to the protocols
	return transport
}

func (n Network) newDialer(purpose Purpose) *outbound.Dialer {
	return &outbound.Dialer{
		Stack: n.Stack(), Timeout: purpose.Timeout(), KnownIP: n.knownIP,
		IsQuiet: purpose == Centre, // keep-alives would triple the traffic of an idle site
	}
}
