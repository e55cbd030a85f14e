package node

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// ends fails unless conn ends by itself, without a byte more.
func ends(t *testing.T, what string, conn net.Conn) {
	t.Helper()
	_ = conn.SetReadDeadline(time.Now().Add(patience))
	if n, err := conn.Read(make([]byte, 1)); n > 0 || err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%s: read %d bytes, %v, want its end", what, n, err)
	}
}

// getOver sends a GET of path over conn, which stays open, and returns the status.
func getOver(t *testing.T, conn net.Conn, path string) int {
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

// servePeer serves the peer port of a node that is no more than its trust.
func servePeer(t *testing.T, of *trust.Trust) (addr string) {
	t.Helper()
	ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	fine := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	log := slog.New(slog.DiscardHandler)
	peerPort := trust.NewPort(ln, of, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, log)
	srv := port.NewServer(authorizePeerRequests(of, fine, fine, log), log)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = srv.Serve(peerPort.HTTP())
	}()
	t.Cleanup(func() {
		_ = srv.Close()
		peerPort.Close()
		<-done
	})
	return ln.Addr().String()
}

// secretLine is a secret of so many equal bytes, as a line of a file.
func secretLine(b byte, size int) string {
	return base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{b}, size))
}
