package cost

import (
	"cmp"
	"encoding/json"
	"net/http"
	"sync"

	"github.com/opencontainers/go-digest"
)

// PeerPath is the peer route at which the poller takes a blob's transfer from a node's Meter.
const PeerPath = "/node/edge/transfer"

// meterGeneration is how many blobs a Meter remembers at least, and half of the most. Most are never taken, because no
// list names them.
const meterGeneration = 2048

// transfer is what the downloads of one blob have taken.
type transfer struct {
	Bytes  int64  `json:"bytes,omitempty"`
	Result string `json:"result,omitempty"` // the last delta result; "" if there was none yet
}

func (t transfer) add(later transfer) transfer {
	return transfer{Bytes: t.Bytes + later.Bytes, Result: cmp.Or(later.Result, t.Result)}
}

// Meter counts this node's downloads from upstreams, for lists and clients alike. It implements mesh.UpstreamObserver.
// The zero value is ready to use.
type Meter struct {
	mu           sync.Mutex
	newer, older map[digest.Digest]transfer
}

// CountBytes implements mesh.UpstreamObserver.
func (m *Meter) CountBytes(d digest.Digest, n int64) { m.add(d, transfer{Bytes: n}) }

// NoteResult implements mesh.UpstreamObserver.
func (m *Meter) NoteResult(d digest.Digest, result string) { m.add(d, transfer{Result: result}) }

func (m *Meter) add(d digest.Digest, t transfer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	sum := m.takeLocked(d).add(t)
	if m.newer == nil || len(m.newer) >= meterGeneration {
		m.older = m.newer
		m.newer = map[digest.Digest]transfer{}
	}
	m.newer[d] = sum
}

// take returns what was counted for d, and forgets it, so that no byte counts twice.
func (m *Meter) take(d digest.Digest) transfer {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.takeLocked(d)
}

func (m *Meter) takeLocked(d digest.Digest) transfer {
	t := m.older[d].add(m.newer[d])
	delete(m.older, d)
	delete(m.newer, d)
	return t
}

// ServePeer handles POST PeerPath?digest=.
func (m *Meter) ServePeer(w http.ResponseWriter, r *http.Request) {
	_ = json.NewEncoder(w).Encode(m.take(digest.Digest(r.URL.Query().Get("digest")))) // fails only if the caller has disconnected
}
