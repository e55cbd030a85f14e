package node

import (
	"encoding/pem"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// lossyListener accepts connections that drop what they receive while isDropping is set. A client then waits for
// the timeout of its TLS handshake, which equals that of a connection attempt, or longer on an open connection.
type lossyListener struct {
	net.Listener
	isDropping *atomic.Bool
}

func (l lossyListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return lossyConn{conn, l.isDropping}, err
}

type lossyConn struct {
	net.Conn
	isDropping *atomic.Bool
}

func (c lossyConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.isDropping.Load() {
			return n, err
		}
	}
}

// TestASilentUpstreamCostsOneTimeout: a node's timeout is 10 s for a new connection, and 30 s or more for an open one.
func TestASilentUpstreamCostsOneTimeout(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"manifest", "blob"} {
		t.Run(first, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // asserts durations
				var isDropping atomic.Bool
				c := newCluster(t, 3, steady)
				s := c.outside(0, registrytest.Plain, func(u *Upstream) {
					to, err := url.Parse(u.URL)
					if err != nil {
						t.Fatal(err)
					}
					front := simnet.Of(t).NewServer(newProxy(t, to))
					front.Listener = lossyListener{front.Listener, &isDropping}
					front.StartTLS()
					t.Cleanup(front.Close)
					u.URL, u.CA = front.URL, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}))
				})
				path := asNamed(s.Host, "app")
				cached, uncached := s.Image("app", "amd64", []int{10}, "cached"), s.Image("app", "amd64", []int{20}, "new")
				if err := c.pullMirrored(0, path, "cached", cached.Digest); err != nil {
					t.Fatal(err)
				}
				blobs := c.parts(0, path, s.Image("app", "amd64", []int{1, 2, 3, 4, 5, 6}, "listed").Digest)
				refusedWithin := func(limit time.Duration, i int, rest string) {
					t.Helper()
					began := time.Now()
					a := c.do(i, http.StatusServiceUnavailable, http.MethodGet, path(rest), nil)
					if took := time.Since(began); took > limit || !strings.Contains(string(a.body), "cannot be reached") {
						t.Errorf("%s at node %d took %v: %s", rest, i, took, a.body)
					}
				}

				isDropping.Store(true)
				refusedWithin(25*time.Second, 0, map[string]string{"manifest": "/manifests/new", "blob": "/blobs/" + blobs[0].Digest.String()}[first])
				for i, blob := range blobs {
					refusedWithin(8*time.Second, i%3, "/blobs/"+blob.Digest.String())
					refusedWithin(8*time.Second, i%3, "/manifests/"+uncached.Digest.String())
				}
				if err := c.pullMirrored(2, path, "cached", cached.Digest); err != nil {
					t.Error(err)
				}
				c.noted(1, s.Host+" cannot be reached", true)

				isDropping.Store(false)
				c.noted(1, s.Host+" cannot be reached", false)
				c.await("the upstream to be used again", func() error { return c.pullMirrored(1, path, "new", uncached.Digest) })
			})
		})
	}
}
