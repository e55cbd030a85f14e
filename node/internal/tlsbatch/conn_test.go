package tlsbatch

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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

func TestLargeWritesAreBatched(t *testing.T) { synctest.Test(t, testLargeWritesAreBatched) }

func testLargeWritesAreBatched(t *testing.T) {
	raw := &countingConn{}
	conn := NewConn(raw)
	r := httptest.NewRequestWithContext(ConnContext(t.Context(), conn), http.MethodGet, "/", nil)
	Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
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

// startServer serves h over TLS in simulated time, and returns a transport that reaches it.
func startServer(t *testing.T, h http.HandlerFunc) (*httptest.Server, *http.Transport) {
	host := simnet.Of(t).Host("server")
	ln, err := host.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: Listener(ln), EnableHTTP2: true, Config: &http.Server{Handler: Handler(h), ConnContext: ConnContext}}
	s.StartTLS()
	t.Cleanup(s.Close)
	transport := s.Client().Transport.(*http.Transport)
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		return host.DialWith(ctx, &net.Dialer{}, network, address)
	}
	return s, transport
}

// A window below a batch must not deadlock, and a stream that is not read must not hold up the others.
func TestHTTP2Windows(t *testing.T) {
	content := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	for _, window := range []int{20_000, 65_535, 200_000, 1 << 20} {
		t.Run(fmt.Sprint(window), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				s, transport := startServer(t, func(w http.ResponseWriter, _ *http.Request) {
					for chunk := range slices.Chunk(content, 124<<10) {
						_, _ = w.Write(chunk)
					}
				})
				transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: window, MaxReadFrameSize: 16 << 10}
				var bodies []io.Reader
				for range 4 {
					resp, err := s.Client().Get(s.URL)
					if err != nil || resp.ProtoMajor != 2 {
						t.Fatal(resp, err)
					}
					defer resp.Body.Close()
					bodies = append(bodies, resp.Body)
				}
				var readers sync.WaitGroup
				for _, body := range bodies[1:] {
					readers.Go(func() {
						if got, err := io.ReadAll(body); err != nil || !bytes.Equal(got, content) {
							t.Errorf("got %d bytes: %v", len(got), err)
						}
					})
				}
				readers.Wait()
			})
		})
	}
}

func TestStallsSuspendBatching(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe()
		defer remote.Close()
		c := findConn(NewConn(local))
		began := time.Now()
		for range 1000 { // each write sends one record, and then waits for the receiver
			c.beginWrite(batchSize, true)
			go c.Write(make([]byte, 100))
			if _, err := io.ReadFull(remote, make([]byte, 100)); err != nil {
				t.Fatal(err)
			}
			c.endWrite()
		}
		if waited := time.Since(began); waited == 0 || waited > 30*stallInterval {
			t.Errorf("the records were held for %v", waited)
		}
	})
}

func TestCloseBreaksBatchedRequestBody(t *testing.T) {
	server := httptest.NewTLSServer(nil) // only for its certificate
	server.Close()
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe()
		defer remote.Close()
		secure := tls.Client(NewConn(local), &tls.Config{InsecureSkipVerify: true})
		go tls.Server(remote, server.TLS).Handshake()
		if err := secure.Handshake(); err != nil {
			t.Fatal(err)
		}
		conn := Client(secure)
		failed := make(chan error)
		go func() {
			_, err := conn.Write(make([]byte, 64<<10))
			failed <- err
		}()
		if n, err := remote.Read(make([]byte, 60<<10)); n != 60<<10 {
			t.Fatalf("the first write has %d bytes, want the whole batch: %v", n, err)
		}
		began := time.Now()
		if err := conn.Close(); err != nil || time.Since(began) > 0 {
			t.Fatal("closed after", time.Since(began), err)
		}
		if err := <-failed; err == nil {
			t.Error("a write that the peer did not take succeeded")
		}
	})
}
