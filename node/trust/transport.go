package trust

import (
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// minSilence is how long a cancelled request must have waited to cast doubt on the other connections to its node.
const minSilence = 2 * time.Second

// peerTransport has a pool of connections for each node, so that a silent node costs no handshakes with the others.
type peerTransport struct {
	template *http.Transport
	pools    sync.Map // node ID -> *http.Transport
}

// RoundTrip implements http.RoundTripper. It forwards the context's request ID, so that a client request has the same ID
// in the logs of all nodes. If a reused connection stays silent, it closes the idle ones to that node: a firewall that
// has forgotten one has forgotten all, and each would cost a request.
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
	pool := t.obtainPool(r.URL.Host)
	began := time.Now()
	resp, err := pool.RoundTrip(r)
	if err != nil && isSuspect.Load() && time.Since(began) >= minSilence {
		pool.CloseIdleConnections()
	}
	return resp, err
}

func (t *peerTransport) obtainPool(id string) *http.Transport {
	pool, ok := t.pools.Load(id)
	if !ok {
		pool, _ = t.pools.LoadOrStore(id, t.template.Clone())
	}
	return pool.(*http.Transport)
}

// CloseIdleConnections serves http.Client.CloseIdleConnections.
func (t *peerTransport) CloseIdleConnections() {
	for _, pool := range t.pools.Range {
		pool.(*http.Transport).CloseIdleConnections()
	}
}
