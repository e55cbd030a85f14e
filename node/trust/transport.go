package trust

import (
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

const (
	// minSilence is how long a cancelled request must have waited to cast doubt on the other connections to its node.
	minSilence = 2 * time.Second
	// sharedPingTimeout is long, because a ping waits behind the bodies that a slow link has yet to carry.
	sharedPingTimeout = 30 * time.Second
)

// peerTransport has a pool of connections for each node, so that a silent node costs no handshakes with the others.
type peerTransport struct {
	exclusive, shared *http.Transport // the templates of the pools
	pools             sync.Map        // poolKey -> *http.Transport
}

// poolKey names a node's pool of exclusive connections, or one of its shared connections.
type poolKey struct {
	node   string
	shared int // see peer.SharedConnection
}

// RoundTrip implements http.RoundTripper. It forwards the context's request ID, so that a client request has the same ID
// in the logs of all nodes. If a reused connection stays silent, it closes the idle ones to that node: a firewall that
// has forgotten one has forgotten all, and each would cost a request. A shared connection has pings instead.
func (t *peerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var isSuspect atomic.Bool
	ctx := httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		GotConn:              func(info httptrace.GotConnInfo) { isSuspect.Store(info.Reused || info.WasIdle) },
		GotFirstResponseByte: func() { isSuspect.Store(false) },
	})
	r = r.WithContext(ctx)
	if id := oci.RequestID(ctx); id != "" {
		r.Header = r.Header.Clone()
		r.Header.Set(RequestHeader, id)
	}
	pool := t.obtainPool(poolKey{r.URL.Host, peer.SharedConnection(ctx)})
	began := time.Now()
	resp, err := pool.RoundTrip(r)
	if err != nil && isSuspect.Load() && time.Since(began) >= minSilence {
		pool.CloseIdleConnections()
	}
	return resp, err
}

func (t *peerTransport) obtainPool(key poolKey) *http.Transport {
	template := t.exclusive
	if key.shared > 0 {
		template = t.shared
	}

	pool, ok := t.pools.Load(key)
	if !ok {
		pool, _ = t.pools.LoadOrStore(key, template.Clone())
	}
	return pool.(*http.Transport)
}

// CloseIdleConnections serves http.Client.CloseIdleConnections.
func (t *peerTransport) CloseIdleConnections() {
	for _, pool := range t.pools.Range {
		pool.(*http.Transport).CloseIdleConnections()
	}
}
