package trust

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
)

const (
	maxRecordSize = 16<<10 + 256 // of an encrypted TLS 1.3 record
	// batchSize holds eight records. crypto/tls passes each record to the kernel alone, which costs the
	// sender a system call and the receiver a wake-up.
	batchSize = 8 * maxRecordSize
)

// recordBatch gathers the TLS records of one large write.
type recordBatch struct {
	mu      sync.Mutex // never held during I/O, so that closing the connection does not wait for it
	records []byte     // nil unless a large write is running
}

// swap replaces the gathered records, and returns the previous ones.
func (b *recordBatch) swap(records []byte) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	previous := b.records
	b.records = records
	return previous
}

// add appends the TLS record p to the batch, if a large write is in progress. If that fills the batch, add
// empties it and returns the records to send, which stay valid until the next call.
func (b *recordBatch) add(p []byte) (full []byte, isAdded bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.records == nil {
		return nil, false
	}
	b.records = append(b.records, p...)
	if len(b.records)+maxRecordSize > batchSize {
		full = b.records
		b.records = b.records[:0]
	}
	return full, true
}

// Write implements net.Conn. crypto/tls never calls it concurrently.
func (c *peerConn) Write(p []byte) (int, error) {
	full, isAdded := c.batch.add(p)
	if !isAdded {
		return c.Conn.Write(p)
	}
	if len(full) > 0 {
		if _, err := c.Conn.Write(full); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

type connKey struct{}

// ConnContext is the http.Server.ConnContext that BatchLargeWrites requires.
func ConnContext(ctx context.Context, conn net.Conn) context.Context {
	if secure, ok := conn.(*tls.Conn); ok {
		return context.WithValue(ctx, connKey{}, secure.NetConn())
	}
	return ctx
}

// BatchLargeWrites returns a handler for the peer port whose large writes take fewer system calls. No
// byte is held back after a Write has returned.
func BatchLargeWrites(h http.Handler) http.Handler {
	buffers := newBatchPool()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if conn, ok := r.Context().Value(connKey{}).(*peerConn); ok {
			w = batchingWriter{w, conn, buffers}
		}
		h.ServeHTTP(w, r)
	})
}

type batchingWriter struct {
	http.ResponseWriter
	conn    *peerConn
	buffers *sync.Pool
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w batchingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w batchingWriter) Write(p []byte) (int, error) {
	return w.conn.writeBatched(w.ResponseWriter, p, w.buffers)
}

// batchingConn does for request bodies what BatchLargeWrites does for responses.
type batchingConn struct {
	net.Conn  // TLS over raw
	raw       *peerConn
	buffers   *sync.Pool
	isWriting atomic.Bool
}

// newBatchingConn wraps a connection of Dialer.Dial.
func newBatchingConn(conn net.Conn, buffers *sync.Pool) net.Conn {
	if secure, ok := conn.(*tls.Conn); ok {
		if raw, ok := secure.NetConn().(*peerConn); ok {
			return &batchingConn{Conn: conn, raw: raw, buffers: buffers}
		}
	}
	return conn
}

func (c *batchingConn) Write(p []byte) (int, error) {
	c.isWriting.Store(true)
	defer c.isWriting.Store(false)
	return c.raw.writeBatched(c.Conn, p, c.buffers)
}

// Close breaks a blocked Write at once, as tls.Conn does. TLS cannot see the end of a batch being
// written, and would wait to send its closing alert.
func (c *batchingConn) Close() error {
	if c.isWriting.Load() {
		return c.raw.Close()
	}
	return c.Conn.Close()
}

func newBatchPool() *sync.Pool { return &sync.Pool{New: func() any { return new([batchSize]byte) }} }

// writeBatched writes p to w, which must write through TLS to c. If p is large, its TLS records are collected
// and sent in fewer, larger writes.
func (c *peerConn) writeBatched(w io.Writer, p []byte, buffers *sync.Pool) (int, error) {
	if len(p) < 2*maxRecordSize {
		return w.Write(p)
	}
	buf := buffers.Get().(*[batchSize]byte)
	c.batch.swap(buf[:0])
	n, err := w.Write(p)
	if rest := c.batch.swap(nil); err == nil && len(rest) > 0 {
		if _, err = c.Conn.Write(rest); err != nil {
			_ = c.Conn.Close() // TLS believes that these records were sent
		}
	}
	buffers.Put(buf)
	return n, err
}
