package trust

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

// countingConn records what is written to it, until err is set.
type countingConn struct {
	net.Conn
	data     []byte
	writes   int
	err      error
	isClosed bool
}

func (c *countingConn) Write(p []byte) (int, error) {
	if c.err != nil {
		return 0, c.err
	}
	c.data, c.writes = append(c.data, p...), c.writes+1
	return len(p), nil
}

func (c *countingConn) Close() error {
	c.isClosed = true
	return nil
}

// recordWriter cuts a response into pieces of 16 KiB, as TLS does.
type recordWriter struct {
	http.ResponseWriter
	conn net.Conn
}

func (w recordWriter) Write(p []byte) (int, error) {
	for record := range slices.Chunk(p, 16<<10) {
		if _, err := w.conn.Write(record); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func TestLargeWritesAreBatched(t *testing.T) {
	raw := &countingConn{}
	conn := &peerConn{Conn: raw}
	r := httptest.NewRequestWithContext(context.WithValue(t.Context(), connKey{}, conn), http.MethodGet, "/", nil)
	BatchLargeWrites(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for _, tc := range []struct{ size, writes int }{{1, 1}, {50_000, 1}, {256 << 10, 2}, {300_000, 3}} {
			raw.data, raw.writes = nil, 0
			p := bytes.Repeat([]byte("1234567"), tc.size)[:tc.size]
			if _, err := w.Write(p); err != nil || !bytes.Equal(raw.data, p) || raw.writes != tc.writes {
				t.Errorf("%d of %d bytes arrived in %d writes: %v", len(raw.data), tc.size, raw.writes, err)
			}
		}
		raw.err = errors.New("timeout")
		if _, err := w.Write(make([]byte, 50_000)); err != raw.err || !raw.isClosed {
			t.Errorf("after a failed write, closed is %v: %v", raw.isClosed, err)
		}
	})).ServeHTTP(recordWriter{conn: conn}, r)
}

// recordConn cuts writes into pieces of 16 KiB and, like TLS, writes an alert before it closes.
type recordConn struct{ net.Conn }

func (c recordConn) Write(p []byte) (int, error) { return recordWriter{conn: c.Conn}.Write(p) }

func (c recordConn) Close() error {
	_, err := c.Conn.Write([]byte("alert"))
	return errors.Join(err, c.Conn.Close())
}

func TestCloseBreaksBatchedRequestBody(t *testing.T) {
	local, remote := net.Pipe()
	defer remote.Close()
	raw := &peerConn{Conn: local, trust: &Trust{}}
	conn := &batchingConn{Conn: recordConn{raw}, raw: raw, buffers: newBatchPool()}
	failed := make(chan error)
	go func() {
		_, err := conn.Write(make([]byte, 64<<10))
		failed <- err
	}()
	if n, err := remote.Read(make([]byte, 60<<10)); n != 60<<10 {
		t.Fatalf("the first write has %d bytes, want the whole batch: %v", n, err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-failed; err == nil {
		t.Error("a write that the peer did not take succeeded")
	}
}
