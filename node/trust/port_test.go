package trust

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/loglimit"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestSilentPeers: connections that never greet take up a bounded part of the port,
// and only as long as they are open.
func TestSilentPeers(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	mine := metadata.Cluster{ID: NewID(), Epoch: 1}
	here := stranger(t, make([]byte, minSecretBytes), NewID(), mine)
	port := NewPort(ln, here, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, slog.New(slog.DiscardHandler))
	defer port.Close()
	greeting := func(want int) {
		t.Helper()
		got := -1
		for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(time.Millisecond) {
			port.mu.Lock()
			got = port.handshakes["127.0.0.1"]
			port.mu.Unlock()
			if got == want {
				return
			}
		}
		t.Fatalf("%d handshakes from one address, want %d", got, want)
	}
	var conns []net.Conn
	for range 4 * maxHandshakesPerHost {
		conn, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns = append(conns, conn)
	}
	greeting(maxHandshakesPerHost)
	for _, conn := range conns {
		_ = conn.Close()
	}
	greeting(0)
	there := stranger(t, make([]byte, minSecretBytes), NewID(), mine)
	d := &Dialer{Trust: there, Resolve: func(string) (string, bool) { return ln.Addr().String(), true }}
	conn, err := d.Dial(t.Context(), here.ID(), ProtoHTTP, false)
	if err != nil {
		t.Fatalf("a node that greets, afterwards: %v", err)
	}
	_ = conn.Close()
}

// TestCallsEndQuietly: a node hears that a connection of another has ended, but not of one that
// was a call: it answers each such end with a call of its own.
func TestCallsEndQuietly(t *testing.T) {
	mine := metadata.Cluster{ID: NewID(), Epoch: 1}
	here, caller, asker := stranger(t, make([]byte, minSecretBytes), NewID(), mine), stranger(t, make([]byte, minSecretBytes), NewID(), mine), stranger(t, make([]byte, minSecretBytes), NewID(), mine)
	left := make(chan string, 2)
	here.Left = func(id string) { left <- id }
	addr := servePeer(t, here)
	open := func(from *Trust, proto string) net.Conn {
		conn, err := (&Dialer{Trust: from, Resolve: func(string) (string, bool) { return addr, true }}).Dial(t.Context(), here.ID(), proto, false)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	call := open(caller, ProtoCall)
	ends(t, "a call", call)
	_ = call.Close()
	_ = open(asker, ProtoHTTP).Close()
	select {
	case id := <-left:
		if id != asker.ID() {
			t.Error("the end of a call was told")
		}
	case <-time.After(patience):
		t.Error("nothing was told of a connection that ended")
	}
}

// TestJoinIsNoWarning: a node warns of connections that it refuses, but not of those from
// members that do not know it yet.
func TestJoinIsNoWarning(t *testing.T) {
	for strict, want := range map[bool]string{true: "level=DEBUG", false: "level=WARN"} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		mine := metadata.Cluster{ID: NewID(), Epoch: 1}
		here, there := stranger(t, make([]byte, minSecretBytes), NewID(), mine), stranger(t, make([]byte, minSecretBytes), NewID(), mine)
		var log bytes.Buffer
		port := NewPort(ln, here, nil, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})))
		d := &Dialer{Trust: there, Resolve: func(string) (string, bool) { return ln.Addr().String(), true }}
		conn, err := d.Dial(t.Context(), here.ID(), ProtoRaft, strict)
		port.Close() // waits for the handshake
		if err == nil {
			_ = conn.Close()
		}
		if !strings.Contains(log.String(), want) {
			t.Errorf("want %s: %s", want, &log)
		}
	}
}

func TestOnlyMembersReachRaft(t *testing.T) {
	for _, proto := range []string{ProtoRaft, ProtoRaftDeflated} {
		for _, isMember := range []bool{true, false} {
			if got := reachesRaft(t, proto, isMember); got != isMember {
				t.Errorf("a node with the secret dials %s (member: %t): Raft gets the stream: %t, want %t", proto, isMember, got, isMember)
			}
		}
	}
}

// reachesRaft reports whether a port passes the stream of another node with the mesh's secret to its Raft listener.
func reachesRaft(t *testing.T, proto string, isMember bool) bool {
	t.Helper()
	secret := make([]byte, minSecretBytes)
	cluster := metadata.Cluster{ID: NewID(), Epoch: 1}
	here := stranger(t, secret, NewID(), cluster)
	there := stranger(t, secret, NewID(), cluster)
	there.SetMembers([]metadata.Member{{ID: here.ID(), Key: here.Public()}})
	if isMember {
		here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})
	}

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := NewPort(ln, here, nil, slog.New(slog.DiscardHandler))
	isAccepted := make(chan bool, 1)
	go func() {
		conn, err := port.Raft().Accept()
		if err == nil {
			_ = conn.Close()
		}
		isAccepted <- err == nil
	}()

	// In TLS 1.3, the dialer's handshake may end before the port refuses it.
	d := &Dialer{Trust: there, Resolve: func(string) (string, bool) { return ln.Addr().String(), true }}
	conn, err := d.Dial(t.Context(), here.ID(), proto, true)
	if err == nil {
		ends(t, "a stream that is refused or closed", conn)
		_ = conn.Close()
	}

	port.Close()
	return <-isAccepted
}

func TestPortRoutesOnlyCompletedHandshakes(t *testing.T) {
	secret := make([]byte, minSecretBytes)
	cluster := metadata.Cluster{ID: NewID(), Epoch: 1}
	for _, row := range []struct {
		proto  string
		hasKey bool
		want   string // who gets the connection, and whether its end is reported
	}{
		{ProtoRaft, true, "raft left"},
		{ProtoHTTP, true, "http left"},
		{ProtoCall, true, "call"},
		{ProtoRaft, false, ""},
		{ProtoHTTP, false, ""},
		{ProtoCall, false, ""},
	} {
		here := stranger(t, secret, NewID(), cluster)
		there := stranger(t, secret, NewID(), cluster)
		here.SetMembers([]metadata.Member{{ID: there.ID(), Key: there.Public()}})
		if !row.hasKey {
			there.cert.PrivateKey = here.key
		}

		if got := routeConnection(t, here, there, row.proto); got != row.want {
			t.Errorf("a member's certificate for %s (with its key: %t): got %q, want %q", row.proto, row.hasKey, got, row.want)
		}
	}
}

// routeConnection passes one connection of there to a port of here, and returns what the port has done with it.
func routeConnection(t *testing.T, here, there *Trust, proto string) string {
	t.Helper()
	var events []string
	here.Left = func(string) { events = append(events, "left") }
	port := &Port{
		trust:    here,
		log:      slog.New(slog.DiscardHandler),
		logLimit: loglimit.New(time.Second),
		raft:     &chanListener{conns: make(chan net.Conn, 1)},
		http:     &chanListener{conns: make(chan net.Conn, 1)},
		handleCall: func(_ context.Context, conn net.Conn) {
			events = append(events, "call")
			_ = conn.Close()
		},
	}

	near, far := connected(t)
	dialed := make(chan error)
	go func() {
		dialed <- tls.Client(far, there.Config([]string{proto}, func(Identity, string) error { return nil })).Handshake()
	}()
	port.handleConn(near)
	<-dialed

	for name, ln := range map[string]*chanListener{"raft": port.raft, "http": port.http} {
		if len(ln.conns) > 0 {
			events = append(events, name)
			_ = (<-ln.conns).Close()
		}
	}
	if err := near.Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the port has left a connection for %s open", proto)
	}
	return strings.Join(events, " ")
}
