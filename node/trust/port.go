package trust

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
	"github.com/flotilla-registry/flotilla/node/internal/tlsbatch"
)

const (
	handshakeTimeout = 10 * time.Second
	// maxHandshakes bounds the concurrent TLS handshakes. maxHandshakesPerHost keeps one stalled
	// host from taking all of them. The limits are high because a node opens one connection per
	// download, and the nodes of a site may share an IP address.
	maxHandshakes        = 256
	maxHandshakesPerHost = maxHandshakes / 2
)

var errTooManyHandshakes = errors.New("too many handshakes with this address at once")

// Port is the peer port: one listener for Raft and HTTP between nodes. It authenticates each
// connection, and routes it by the protocol negotiated with ALPN.
type Port struct {
	ln         net.Listener
	trust      *Trust
	handleCall func(ctx context.Context, conn net.Conn)
	log        *slog.Logger
	logLimit   *loglimit.Limit // limits warnings about rejected connections, which any host can cause
	raft       *chanListener
	http       *chanListener
	running    sync.WaitGroup

	mu         sync.Mutex     // guards the fields below
	handshakes map[string]int // number of running handshakes per remote host
}

// NewPort accepts connections from ln until Close. call handles ProtoCall connections, which are not
// authenticated; it must close the connection, and return when ctx ends.
func NewPort(ln net.Listener, t *Trust, call func(ctx context.Context, conn net.Conn), log *slog.Logger) *Port {
	p := &Port{ln: ln, trust: t, handleCall: call, log: log, logLimit: loglimit.New(time.Second), raft: newChanListener(ln.Addr()), http: newChanListener(ln.Addr()), handshakes: map[string]int{}}
	p.running.Go(p.acceptLoop)
	return p
}

// Addr returns the listening address.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Raft returns a listener for the Raft streams of members.
func (p *Port) Raft() net.Listener { return p.raft }

// HTTP returns a listener for an HTTP server. The remote node of each connection has the secret, but
// need not be a member: see Trust.PeerOf.
func (p *Port) HTTP() net.Listener { return p.http }

// Close stops accepting connections and waits for running handshakes.
func (p *Port) Close() {
	_ = p.ln.Close()
	_ = p.raft.Close()
	_ = p.http.Close()
	p.running.Wait()
}

func (p *Port) acceptLoop() {
	slots := make(chan struct{}, maxHandshakes)
	for {
		conn, err := p.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // probably out of file descriptors, which is temporary
			p.log.Warn("peer port cannot accept", "error", err)
			time.Sleep(50 * time.Millisecond)
			continue
		}
		host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		if !p.adjustHandshakeCount(host, 1) {
			p.logRejected(conn.RemoteAddr(), errTooManyHandshakes)
			_ = conn.Close()
			continue
		}
		slots <- struct{}{}
		p.running.Go(func() {
			defer func() {
				p.adjustHandshakeCount(host, -1)
				<-slots
			}()
			p.handleConn(conn)
		})
	}
}

// adjustHandshakeCount adds n, which is 1 or -1, to the running handshakes of host. It refuses an
// increase beyond maxHandshakesPerHost and returns false.
func (p *Port) adjustHandshakeCount(host string, n int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n > 0 && p.handshakes[host] >= maxHandshakesPerHost {
		return false
	}
	p.handshakes[host] += n
	if p.handshakes[host] == 0 {
		delete(p.handshakes, host)
	}
	return true
}

// logRejected logs a failed handshake, as a warning at most once per second. Two cases are logged only at
// debug level: a peer that hung up, probably because its request timed out, and a peer that rejected this
// node's certificate. The latter logs the reason itself, and such rejections are normal until both sides have
// learned of a join.
func (p *Port) logRejected(from net.Addr, reason error) {
	level := slog.LevelDebug
	if !isCertificateRefused(reason) && !errors.Is(reason, io.EOF) && !errors.Is(reason, syscall.ECONNRESET) && p.logLimit.Allow("refused") {
		level = slog.LevelWarn
	}
	p.log.Log(context.Background(), level, "connection of a node refused", "from", from.String(), "reason", reason.Error())
}

// handleConn performs the TLS handshake and routes conn by protocol. Raft is for members only. A
// non-member that has the secret may use HTTP, where it can only ask to join.
func (p *Port) handleConn(conn net.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	var peer Identity
	raw := &peerConn{Conn: tlsbatch.NewConn(conn), trust: p.trust, inbound: true}
	// The server's order decides. ProtoCall comes first, because callers also offer HTTP.
	protos := []string{ProtoCall, ProtoRaftDeflated, ProtoRaft, ProtoHTTP2, ProtoHTTP}
	tc, err := p.trust.Handshake(ctx, tls.Server, raw, protos, func(who Identity, proto string) error {
		if isRaft(proto) && !who.Member {
			return ErrNotMember
		}
		peer = who
		return nil
	})
	proto := tc.ConnectionState().NegotiatedProtocol
	if err == nil && proto != ProtoCall { // reporting a closed call to Trust.Left would make both nodes call each other forever
		raw.peerID = peer.ID
	}
	if err == nil && isHTTP(proto) {
		err = p.trust.trackConn(raw, peer)
	}
	switch {
	case err != nil:
		p.logRejected(conn.RemoteAddr(), err)
		_ = raw.Close()
	case proto == ProtoCall:
		p.handleCall(ctx, tc)
	case proto == ProtoRaftDeflated:
		p.raft.deliver(newDeflateConn(tc))
	case proto == ProtoRaft:
		p.raft.deliver(tc)
	default:
		p.http.deliver(tc)
	}
}

// chanListener is a net.Listener for connections that the Port has already accepted.
type chanListener struct {
	addr  net.Addr
	conns chan net.Conn
	stop  chan struct{}
	once  sync.Once
}

func newChanListener(addr net.Addr) *chanListener {
	return &chanListener{addr: addr, conns: make(chan net.Conn), stop: make(chan struct{})}
}

func (h *chanListener) deliver(c net.Conn) {
	select {
	case h.conns <- c:
	case <-h.stop:
		_ = c.Close()
	}
}

// Accept implements net.Listener.
func (h *chanListener) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.stop:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (h *chanListener) Close() error {
	h.once.Do(func() { close(h.stop) })
	return nil
}

// Addr implements net.Listener.
func (h *chanListener) Addr() net.Addr { return h.addr }
