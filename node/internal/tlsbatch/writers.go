package tlsbatch

import (
	"context"
	"io"
	"net"
	"net/http"
)

// Listener returns a listener to put below TLS, whose connections are those of NewConn.
func Listener(ln net.Listener) net.Listener { return listener{ln} }

type listener struct{ net.Listener }

func (l listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return NewConn(raw), nil
}

// findConn returns the result of NewConn that lies below outer, or nil.
func findConn(outer net.Conn) *conn {
	switch c := outer.(type) {
	case *conn:
		return c
	case interface{ NetConn() net.Conn }:
		return findConn(c.NetConn())
	}
	return nil
}

// writeThrough writes p to w, which must write through TLS to c.
func (c *conn) writeThrough(w io.Writer, p []byte, mayStall bool) (int, error) {
	if len(p) >= 2*maxRecordSize {
		c.beginWrite(len(p), mayStall)
		defer c.endWrite()
	}
	return w.Write(p)
}

type connKey struct{}

// ConnContext is the http.Server.ConnContext that Handler requires.
func ConnContext(ctx context.Context, secure net.Conn) context.Context {
	if c := findConn(secure); c != nil {
		return context.WithValue(ctx, connKey{}, c)
	}
	return ctx
}

// Handler batches the large writes of h. Its writer has no ReadFrom, because net/http would copy in pieces of 32 KiB.
func Handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*conn); ok {
			w = responseWriter{w, c, r.ProtoMajor == 2}
		}
		h.ServeHTTP(w, r)
	})
}

type responseWriter struct {
	http.ResponseWriter
	conn    *conn
	isHTTP2 bool
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w responseWriter) Write(p []byte) (int, error) {
	return w.conn.writeThrough(w.ResponseWriter, p, w.isHTTP2)
}

// Client batches the large writes to secure, such as the request bodies of HTTP/1.1.
func Client(secure net.Conn) net.Conn {
	if c := findConn(secure); c != nil {
		return &clientConn{secure, c}
	}
	return secure
}

type clientConn struct {
	net.Conn
	conn *conn
}

func (c *clientConn) Write(p []byte) (int, error) { return c.conn.writeThrough(c.Conn, p, false) }
