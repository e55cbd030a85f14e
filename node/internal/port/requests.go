package port

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"
)

type connKey struct{}

// RequestTracker ends requests whose handlers are stuck in a system call, which no context can interrupt. The zero
// value is ready for use.
type RequestTracker struct {
	mu        sync.Mutex
	startedAt map[*http.Request]time.Time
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
		if t.startedAt == nil {
			t.startedAt = map[*http.Request]time.Time{}
		}
		t.startedAt[r] = time.Now()
		t.mu.Unlock()
		defer func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			delete(t.startedAt, r)
		}()
		next.ServeHTTP(w, r)
	})
}

// DisconnectOlderThan closes the connections of the requests that have run for longer than age.
func (t *RequestTracker) DisconnectOlderThan(age time.Duration) {
	var conns []net.Conn
	t.mu.Lock()
	for r, startedAt := range t.startedAt {
		if conn, isAttached := r.Context().Value(connKey{}).(net.Conn); isAttached && time.Since(startedAt) > age {
			conns = append(conns, conn)
			delete(t.startedAt, r)
		}
	}
	t.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
	}
}
