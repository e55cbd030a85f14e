package trust

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/node/internal/tlsbatch"
)

// RequestHeader carries the ID of the client request that caused a request between nodes.
const RequestHeader = "X-Request-Id"

// Dialer opens mutually authenticated TLS connections to nodes by ID.
type Dialer struct {
	Trust   *Trust
	Resolve func(id string) (addr string, ok bool) // returns the current address of a node's peer port

	// Missed, if set, is called when Dial fails to connect, which may mean that the node's address
	// is stale.
	Missed func(id string)

	// Connect, if set, opens the connection over which Dial runs TLS, in place of a direct TCP
	// connection. The handshake verifies the other end, whichever route Connect takes.
	Connect func(ctx context.Context, id, addr string) (net.Conn, error)

	// Network opens the direct connections. The zero value is the machine's network.
	Network network.Network
}

// Dial connects to the node with this id and verifies its identity. If strict is set, the node must
// also be a known member. A joining node dials without strict, because it knows no members yet.
func (d *Dialer) Dial(ctx context.Context, id, proto string, strict bool) (net.Conn, error) {
	addr, ok := d.Resolve(id)
	if !ok {
		return nil, fmt.Errorf("dial node %s: no address known", id)
	}
	connect := d.dialTCP
	if d.Connect != nil {
		connect = func(ctx context.Context, addr string) (net.Conn, error) { return d.Connect(ctx, id, addr) }
	}
	conn, err := d.dialWith(ctx, connect, addr, proto, func(who Identity, _ string) error {
		switch who.ID {
		case id:
		case d.Trust.id:
			return ErrOwnAddress
		default:
			return ErrOtherNode
		}
		if strict && !who.Member {
			return ErrNotMember
		}
		return nil
	})
	if err != nil && d.Missed != nil {
		d.Missed(id)
	}
	return conn, err
}

// DialAddr connects to whichever node listens at addr. check can reject that node during the
// handshake.
func (d *Dialer) DialAddr(ctx context.Context, addr, proto string, check func(Identity, string) error) (net.Conn, error) {
	return d.dialWith(ctx, d.dialTCP, addr, proto, check)
}

func (d *Dialer) dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return d.Network.Dial(ctx, network.Peer, addr)
}

// dialWith opens a connection to addr with connect, and performs the handshake.
func (d *Dialer) dialWith(ctx context.Context, connect func(context.Context, string) (net.Conn, error), addr, proto string, check func(Identity, string) error) (net.Conn, error) {
	conn, err := connect(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("dial peer: %w", err)
	}
	var peer Identity
	raw := &peerConn{Conn: tlsbatch.NewConn(conn), trust: d.Trust}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	tc, err := d.Trust.Handshake(ctx, tls.Client, raw, []string{proto}, func(who Identity, proto string) error {
		peer = who
		return check(who, proto)
	})
	if errors.Is(err, context.DeadlineExceeded) {
		// The TCP handshake succeeded, and TLS handshake packets are larger.
		err = fmt.Errorf("%w: small packets pass, large ones may not: check the MTU", err)
	}
	if err == nil && isHTTP(proto) {
		err = d.Trust.trackConn(raw, peer)
	}
	if err != nil {
		_ = raw.Close()
		return nil, fmt.Errorf("greet peer at %s: %w", addr, err)
	}
	if tc.ConnectionState().NegotiatedProtocol == ProtoRaftDeflated {
		return newDeflateConn(tc), nil
	}
	return tc, nil
}

// Client returns an HTTP client for URLs of the form https://ID/path. It uses HTTP/1.1, because one
// connection per transfer moves bulk data faster than multiplexed streams. Only the requests of
// peer.WithSharedConnection use HTTP/2.
func (d *Dialer) Client(strict bool) *http.Client {
	exclusive := d.newTransport(ProtoHTTP, strict)
	exclusive.MaxIdleConnsPerHost = 256 // a handshake costs more than an idle connection
	exclusive.WriteBufferSize = 64 << 10
	exclusive.ReadBufferSize = 64 << 10

	shared := d.newTransport(ProtoHTTP2, strict)
	shared.ForceAttemptHTTP2 = true
	shared.MaxConnsPerHost = 1 // requests wait for the first handshake, instead of dialling their own
	shared.HTTP2.PingTimeout = sharedPingTimeout

	return &http.Client{
		Transport:     &peerTransport{exclusive: exclusive, shared: shared},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

func (d *Dialer) newTransport(proto string, strict bool) *http.Transport {
	transport := d.Network.NewTransport(network.Peer, nil).Transport
	transport.ExpectContinueTimeout = 5 * time.Second
	transport.DisableCompression = true
	transport.DialTLSContext = func(ctx context.Context, _, hostport string) (net.Conn, error) {
		id, _, err := net.SplitHostPort(hostport)
		if err != nil {
			return nil, err
		}

		conn, err := d.Dial(ctx, id, proto, strict)
		if err != nil || proto == ProtoHTTP2 { // a wrapper would hide the negotiated protocol
			return conn, err
		}
		return tlsbatch.Client(conn), nil
	}
	return transport
}
