package outbound

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func readWindowClamp(t *testing.T, socket net.Conn) (clamp int) {
	t.Helper()
	var err error
	ControlSocket(socket, func(fd int) { clamp, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP) })
	if err != nil {
		t.Fatal(err)
	}
	return clamp
}

// A limit that outlasted its response would slow the next request on that connection, which may be a waiting client's.
func TestWindowLimitEndsWithItsResponse(t *testing.T) {
	const limit = 20_000
	bodyMayFollow, sendBody := context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		<-bodyMayFollow.Done()
		io.WriteString(w, "body")
	}))
	defer server.Close()
	defer sendBody()

	transport := NewTransport(&Dialer{Stack: System{}, Timeout: time.Minute})
	defer transport.CloseIdleConnections()
	ctx, window := WithWindow(t.Context())
	resp, err := transport.RoundTrip(httptest.NewRequestWithContext(ctx, http.MethodGet, server.URL, nil))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	socket := window.socket
	check := func(step string, isLimited bool) {
		t.Helper()
		if clamp := readWindowClamp(t, socket); (clamp == limit) != isLimited || clamp < limit {
			t.Errorf("%s: the kernel's clamp is %d; want a limit of %d: %t", step, clamp, limit, isLimited)
		}
	}

	window.Limit(limit)
	check("after Limit", true)
	window.Limit(0)
	check("after Limit(0)", false)

	window.Limit(limit)
	sendBody()
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Fatal(err)
	}
	check("after the response", false)

	window.Limit(limit)
	check("after a late Limit", false)
}
