package port

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"
)

type connKey struct{}

// RequestTracker ends requests whose handlers are stuck in a system call, which no context can interrupt. The zero
// value is ready for use.
type RequestTracker struct {
	mu       sync.Mutex
	requests map[*http.Request]trackedRequest
}

type trackedRequest struct {
	startedAt time.Time
	writer    http.ResponseWriter
}

// Attach lets t find the connections of server. Call it after setting server.ConnContext.
func (t *RequestTracker) Attach(server *http.Server) {
	connContext := server.ConnContext
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(connContext(ctx, conn), connKey{}, conn)
	}
}

// Track returns a handler whose requests t can end.
func (t *RequestTracker) Track(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.mu.Lock()
		if t.requests == nil {
			t.requests = map[*http.Request]trackedRequest{}
		}
		t.requests[r] = trackedRequest{startedAt: time.Now(), writer: w}
		t.mu.Unlock()
		defer func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			delete(t.requests, r)
		}()
		next.ServeHTTP(w, r)
	})
}

// EndAll ends the requests, and no others: it resets the streams of HTTP/2, whose connections may carry pulls too.
func (t *RequestTracker) EndAll() {
	// The lock keeps each handler from returning, after which a deadline of HTTP/2 would panic.
	t.mu.Lock()
	for r, tracked := range t.requests {
		if r.ProtoMajor == 2 && resetStream(tracked.writer) == nil {
			delete(t.requests, r)
		}
	}
	t.mu.Unlock()
	t.DisconnectOlderThan(-1)
}

// resetStream fails the body of an HTTP/2 request, and ends its context. A later deadline cannot undo that.
func resetStream(w http.ResponseWriter) error {
	control := http.NewResponseController(w)
	past := time.Unix(1, 0)
	return errors.Join(control.SetReadDeadline(past), control.SetWriteDeadline(past))
}

// DisconnectOlderThan closes the connections of the requests that have run for longer than age, so that a balancer of
// connections gives their clients another node.
func (t *RequestTracker) DisconnectOlderThan(age time.Duration) {
	var conns []net.Conn
	t.mu.Lock()
	for r, tracked := range t.requests {
		if conn, isAttached := r.Context().Value(connKey{}).(net.Conn); isAttached && time.Since(tracked.startedAt) > age {
			conns = append(conns, conn)
			delete(t.requests, r)
		}
	}
	t.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
	}
}
