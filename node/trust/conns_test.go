package trust

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// patience bounds every wait for a condition.
const patience = 60 * time.Second

// stranger makes a Trust with a key of its own, of a node that is in c.
func stranger(t *testing.T, secret []byte, id string, c metadata.Cluster) *Trust {
	t.Helper()
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	s, err := New([][]byte{secret}, id, key)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Enter(c); err != nil {
		t.Fatal(err)
	}
	return s
}

// ends fails unless conn ends by itself, without a byte more.
func ends(t *testing.T, what string, conn net.Conn) {
	t.Helper()
	_ = conn.SetReadDeadline(time.Now().Add(patience))
	if n, err := conn.Read(make([]byte, 1)); n > 0 || err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%s: read %d bytes, %v, want its end", what, n, err)
	}
}

// ask sends a GET of path over conn, which stays open, and returns the status.
func ask(t *testing.T, conn net.Conn, path string) int {
	t.Helper()
	req, err := http.NewRequest(http.MethodGet, "https://peer"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := req.Write(conn); err != nil {
		t.Fatal(err)
	}
	_ = conn.SetReadDeadline(time.Now().Add(patience))
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	if resp.Close {
		t.Fatalf("GET %s: %d ends the connection", path, resp.StatusCode)
	}
	return resp.StatusCode
}

// TestConnectionsEndWithMembership: a node that was removed loses its open
// connections with a member, whichever of the two opened them and however its
// membership was known; a member's connections stay.
func TestConnectionsEndWithMembership(t *testing.T) {
	mine := metadata.Cluster{ID: NewID(), Epoch: 1}
	secret := make([]byte, minSecretBytes)
	for _, row := range []struct {
		name string
		know func(here *Trust, members ...metadata.Member)
	}{
		{"a member by the metadata", func(here *Trust, members ...metadata.Member) { here.SetMembers(members) }},
		{"a member as another member told it", func(here *Trust, members ...metadata.Member) { here.SetProvisional(members) }},
	} {
		t.Run(row.name, func(t *testing.T) {
			here, stays, goes := stranger(t, secret, NewID(), mine), stranger(t, secret, NewID(), mine), stranger(t, secret, NewID(), mine)
			member := func(of *Trust) metadata.Member { return metadata.Member{ID: of.id, Key: of.Public()} }
			all := []metadata.Member{member(here), member(stays), member(goes)}
			row.know(here, all...)
			stays.SetMembers(all)
			goes.SetMembers(all)
			addr := map[string]string{here.id: servePeer(t, here), stays.id: servePeer(t, stays), goes.id: servePeer(t, goes)}
			open := func(from, to *Trust) net.Conn {
				d := &Dialer{Trust: from, Resolve: func(id string) (string, bool) { return addr[id], true }}
				conn, err := d.Dial(t.Context(), to.id, ProtoHTTP, true)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = conn.Close() })
				if got := ask(t, conn, "/members"); got != http.StatusOK {
					t.Fatalf("a member's request: %d", got)
				}
				return conn
			}
			fromGone, toGone := open(goes, here), open(here, goes)
			fromMember, toMember := open(stays, here), open(here, stays)

			row.know(here, all[:2]...)
			ends(t, "a connection from the node that is gone", fromGone)
			ends(t, "a connection to the node that is gone", toGone)
			for what, conn := range map[string]net.Conn{"from": fromMember, "to": toMember} {
				if got := ask(t, conn, "/members"); got != http.StatusOK {
					t.Errorf("a request over the connection %s a member: %d", what, got)
				}
			}
			d := &Dialer{Trust: goes, Resolve: func(id string) (string, bool) { return addr[id], true }}
			again, err := d.Dial(t.Context(), here.id, ProtoHTTP, true)
			if err != nil {
				t.Fatal(err)
			}
			defer again.Close()
			if got := ask(t, again, "/members"); got != http.StatusForbidden {
				t.Errorf("a request over a new connection: %d, want 403", got)
			}
			if got := ask(t, again, "/hello"); got != http.StatusOK {
				t.Errorf("a request that needs no membership: %d", got)
			}
		})
	}
}

func openConnections(t *Trust) int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.conns)
}

// servePeer serves the peer port of a node that is no more than its trust, and
// sees that in the end it remembers no connection.
func servePeer(t *testing.T, of *Trust) (addr string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := NewPort(ln, of, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, slog.New(slog.DiscardHandler))
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if who, err := of.PeerOf(*r.TLS); err != nil || (!who.Member && r.URL.Path == "/members") {
			w.WriteHeader(http.StatusForbidden)
		}
	})}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = srv.Serve(port.HTTP())
	}()
	t.Cleanup(func() {
		_ = srv.Close()
		port.Close()
		<-done
		for deadline := time.After(patience); openConnections(of) > 0; {
			select {
			case <-deadline:
				t.Error("connections are remembered after their end")
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	})
	return ln.Addr().String()
}

// TestSilentHandshake: where a connection opens and the handshake gets no answer,
// the error names what to check.
func TestSilentHandshake(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0") // the kernel takes the connection, and nobody reads it
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here := stranger(t, make([]byte, minSecretBytes), NewID(), metadata.Cluster{ID: NewID(), Epoch: 1})
	d := &Dialer{Trust: here, Resolve: func(string) (string, bool) { return ln.Addr().String(), true }}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := d.Dial(ctx, NewID(), ProtoHTTP, true); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "check the MTU") {
		t.Errorf("error %v", err)
	}
}

func TestOnlyInboundConnectionsOutlastARemovalBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, isInbound := range []bool{true, false} {
			here := stranger(t, make([]byte, minSecretBytes), NewID(), metadata.Cluster{})
			near, _ := net.Pipe()
			isOpen := func() bool { return near.SetDeadline(time.Time{}) == nil }
			here.conns[&peerConn{Conn: near, trust: here, inbound: isInbound, peerID: "gone"}] = struct{}{}
			here.SetMembers([]metadata.Member{{ID: "gone"}})

			here.SetMembers(nil)
			synctest.Wait()
			if isOpen() != isInbound {
				t.Errorf("inbound: %t: open right after the removal: %t, want %t", isInbound, isOpen(), isInbound)
			}

			time.Sleep(removalGracePeriod)
			synctest.Wait()
			if isOpen() || openConnections(here) != 0 {
				t.Errorf("inbound: %t: after the grace period, open: %t and %d tracked; want neither", isInbound, isOpen(), openConnections(here))
			}
		}
	})
}
