package trust

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// silentConn is a connection whose other end sends nothing.
type silentConn struct {
	net.Conn
	far              net.Conn
	from             net.Addr
	isRead, isClosed atomic.Bool
}

func (c *silentConn) RemoteAddr() net.Addr { return c.from }

func (c *silentConn) Read(b []byte) (int, error) {
	c.isRead.Store(true)
	return c.Conn.Read(b)
}

func (c *silentConn) Close() error {
	c.isClosed.Store(true)
	return c.Conn.Close()
}

// memoryPort is a Port without sockets, for use inside synctest.Test.
type memoryPort struct {
	*Port
	t        *testing.T
	listener *failingListener
	log      bytes.Buffer // read it only after Close
	lastPort int
}

// failingListener fails as often as failures says, and then accepts connections.
type failingListener struct {
	*chanListener
	failures int
}

func (l *failingListener) Accept() (net.Conn, error) {
	if l.failures > 0 {
		l.failures--
		return nil, syscall.EMFILE
	}
	return l.chanListener.Accept()
}

func startMemoryPort(t *testing.T, failures int) *memoryPort {
	p := &memoryPort{t: t, listener: &failingListener{newChanListener(nil), failures}}
	p.Port = NewPort(p.listener, stranger(t, []byte("secret"), NewID(), metadata.Cluster{}), nil, slog.New(slog.NewTextHandler(&p.log, nil)))
	t.Cleanup(p.Close)
	return p
}

// connect opens a connection from a new port of a host, and waits until the Port has done what it can.
func (p *memoryPort) connect(host byte) *silentConn {
	near, far := net.Pipe()
	p.t.Cleanup(func() { _ = far.Close() })
	p.lastPort++
	conn := &silentConn{Conn: near, far: far, from: &net.TCPAddr{IP: net.IPv4(192, 0, 2, host), Port: p.lastPort}}
	p.listener.deliver(conn)
	synctest.Wait()
	return conn
}

func (c *silentConn) hangUp() {
	_ = c.far.Close()
	synctest.Wait()
}

func (c *silentConn) wantState(t *testing.T, what, want string) {
	t.Helper()
	got := "waiting"
	if c.isClosed.Load() {
		got = "closed"
	} else if c.isRead.Load() {
		got = "in its handshake"
	}
	if got != want {
		t.Fatalf("%s is %s, want it %s", what, got, want)
	}
}

func TestHandshakesOfOneHostAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startMemoryPort(t, 0)
		var last *silentConn
		for range maxHandshakesPerHost {
			last = p.connect(1)
			last.wantState(t, "a connection within the host's limit", "in its handshake")
		}

		for range 2 {
			excess := p.connect(1)
			excess.wantState(t, "a connection beyond the host's limit", "closed")
			if excess.isRead.Load() {
				t.Error("the port has read from a connection beyond the host's limit, want no handshake")
			}
			p.connect(10).wantState(t, "a connection of another host", "in its handshake")

			last.hangUp()
			last = p.connect(1)
			last.wantState(t, "a connection after another has ended", "in its handshake")
		}

		p.Close()
		if len(p.handshakes) != 0 {
			t.Errorf("after Close, the port counts the handshakes %v, want none", p.handshakes)
		}
		if !strings.Contains(p.log.String(), errTooManyHandshakes.Error()) {
			t.Errorf("after two refusals, the log is %q, want %q in it", &p.log, errTooManyHandshakes)
		}
	})
}

func TestConnectionWaitsWhileAllHandshakesAreTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startMemoryPort(t, 0)
		var last *silentConn
		for i := range maxHandshakes {
			last = p.connect(byte(i))
			last.wantState(t, "a connection within the port's limit", "in its handshake")
		}

		for range 2 {
			excess := p.connect(1)
			excess.wantState(t, "a connection beyond the port's limit", "waiting")

			last.hangUp()
			excess.wantState(t, "that connection after another has ended", "in its handshake")
			last = excess
		}
	})
}

func TestPortAcceptsAgainAfterAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		p := startMemoryPort(t, 2)

		p.connect(1).wantState(t, "a connection after two errors", "in its handshake")

		if took := time.Since(began); took == 0 || took > time.Second {
			t.Errorf("two errors delay a connection by %v, want a pause of at most a second", took)
		}
		p.Close()
		if got := strings.Count(p.log.String(), "cannot accept"); got != 2 {
			t.Errorf("after two errors and Close, the log has %d warnings, want 2:\n%s", got, &p.log)
		}
	})
}

func TestCloseEndsTheListenersAndWaitsForHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startMemoryPort(t, 0)
		conn := p.connect(1)

		p.Close()

		conn.wantState(t, "a silent connection after Close", "closed")
		for name, ln := range map[string]net.Listener{"Raft": p.Raft(), "HTTP": p.HTTP()} {
			if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
				t.Errorf("after Close, the listener for %s returns %v, want %v", name, err, net.ErrClosed)
			}
		}
	})
}
