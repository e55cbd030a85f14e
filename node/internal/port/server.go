package port

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	stdlog "log"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/tlsbatch"
)

// Limits that protect the HTTP servers from slow or idle connections. Package api sets rolling
// deadlines for request bodies.
const (
	readHeaderTimeout = 10 * time.Second
	idleConnTimeout   = 2 * time.Minute
	maxHeaderBytes    = 64 << 10
)

// HTTP2ReceiveWindow is the HTTP/2 flow-control window of each connection and stream, in bytes: the
// maximum that net/http allows, instead of its default of 1 MiB. All uploads of a client share one
// connection, so on a slow link the window limits their total per round trip.
const HTTP2ReceiveWindow = 4<<20 - 1

// http2HeaderTableSize limits the response headers that HTTP/2 remembers for each connection, in bytes. The
// default of 4 KiB fills with dates and request IDs, which never repeat, and then takes three times that in memory.
const http2HeaderTableSize = 512

// receiveWindowFor returns the HTTP/2 receive window that suits Go's memory limit. The server buffers a full
// window for each connection that uploads faster than the disk writes, and the garbage collector cannot free
// those buffers. Under a low limit, the window is sized so that 128 such connections use a quarter of the
// memory.
func receiveWindowFor(memoryLimit int64) int {
	const ampleMemory, minWindow = 640 << 20, 64 << 10
	if memoryLimit >= ampleMemory {
		return HTTP2ReceiveWindow
	}
	return max(minWindow, int(memoryLimit/4/128))
}

// Listen opens a TCP listener on addr. Its errors name the flag that the operator must change.
func Listen(on network.Network, flag, addr string) (net.Listener, error) {
	ln, err := on.Stack().Listen("tcp", addr)
	if err == nil {
		return ln, nil
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		_, port, _ := net.SplitHostPort(addr)
		hint := ""
		if port == "5000" && runtime.GOOS == "darwin" {
			hint = " (AirPlay Receiver uses port 5000 of a Mac)"
		}
		return nil, fmt.Errorf("--%s %s: the port is in use%s; choose another with --%s", flag, addr, hint, flag)
	}
	if errors.Is(err, syscall.EACCES) {
		return nil, fmt.Errorf("--%s %s: only root may listen on this port; run the node with the capability CAP_NET_BIND_SERVICE, as the systemd unit does, or choose a port above 1023", flag, addr)
	}
	return nil, fmt.Errorf("--%s %s: %w", flag, addr, err)
}

// NewServer returns an HTTP server with the limits that all ports share. It works with and without
// TLS.
func NewServer(h http.Handler, log *slog.Logger) *http.Server {
	window := receiveWindowFor(debug.SetMemoryLimit(-1)) // a negative value only reads the limit
	return &http.Server{
		Handler:           h,
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleConnTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		HTTP2: &http.HTTP2Config{
			MaxReceiveBufferPerConnection: window, MaxReceiveBufferPerStream: window, MaxEncoderHeaderTableSize: http2HeaderTableSize,
		},
		ErrorLog: stdlog.New(serverLog{log}, "", 0),
	}
}

// ServeTLS serves with the certificates that are attached to server, and sends large responses in batches of records.
// The server must have a ConnContext, which gets the TCP connection.
func ServeTLS(server *http.Server, ln net.Listener) error {
	withConn := server.ConnContext
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return tlsbatch.ConnContext(withConn(ctx, unwrapTLS(conn)), conn)
	}
	server.Handler = tlsbatch.Handler(server.Handler)
	return server.ServeTLS(tlsbatch.Listener(ln), "", "")
}

// serverLog takes the messages of net/http. All but the panic of a handler are about broken clients.
type serverLog struct{ log *slog.Logger }

func (l serverLog) Write(line []byte) (int, error) {
	if text := strings.TrimSpace(string(line)); strings.HasPrefix(text, "http: panic serving") || strings.HasPrefix(text, "http2: panic serving") {
		l.log.Error("a request failed because of a bug in flotilla; please report it", "error", text)
	} else {
		l.log.Debug(text)
	}
	return len(line), nil
}

// WithNoStore forbids caches to store the responses of a handler outside package api.
func WithNoStore(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		h.ServeHTTP(w, r)
	})
}

// WriteUnavailable refuses a client's request before it reaches package api.
func WriteUnavailable(w http.ResponseWriter, why error) {
	w.Header().Set("Retry-After", "5")
	WriteUnavailableAs(w, http.StatusServiceUnavailable, why)
}

// WriteUnavailableAs writes the registry error UNAVAILABLE with the given HTTP status.
func WriteUnavailableAs(w http.ResponseWriter, status int, why error) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string][]map[string]string{"errors": {{"code": oci.ErrUnavailable.Code, "message": why.Error()}}})
}

// IsReachableFromNetwork reports whether a listener on addr accepts connections from other machines.
func IsReachableFromNetwork(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	return !ok || !tcp.IP.IsLoopback()
}
