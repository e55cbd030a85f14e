package download

import (
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxImagePulls limits the images that a node pulls by plan at once. The layers of further ones count as lone blobs.
	maxImagePulls = 256
	// A pull begins with the first layer that the node lacks. It inherits the requests for held layers of the last
	// earlyRequestTTL, as far as they are among the node's last maxEarlyRequests.
	earlyRequestTTL  = 5 * time.Second
	maxEarlyRequests = 64
)

// layerRequest is a client's request for a whole blob.
type layerRequest struct {
	repo   string
	digest digest.Digest
	at     time.Time
}

// pullTable holds the images that this node's clients are pulling.
type pullTable struct {
	findImage func(repo string, layer digest.Digest) (oci.Manifest, bool) // nil if unknown

	mu          sync.Mutex
	list        []*pull                        // the oldest first
	requests    [maxEarlyRequests]layerRequest // a ring
	nextRequest int
}

// findByLayer returns the latest pull from repo that has the layer d, or nil. An empty repo matches all.
func (t *pullTable) findByLayer(repo string, d digest.Digest) *pull {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.findByLayerLocked(repo, d)
}

func (t *pullTable) findByLayerLocked(repo string, d digest.Digest) *pull {
	for _, p := range slices.Backward(t.list) {
		if _, hasLayer := p.indexes[d]; hasLayer && (repo == "" || repo == p.repo) {
			return p
		}
	}
	return nil
}

// noteRequest tells the running or the next pull of an image with the layer d that a client has asked for it.
func (t *pullTable) noteRequest(repo string, d digest.Digest) {
	t.mu.Lock()
	t.requests[t.nextRequest] = layerRequest{repo: repo, digest: d, at: time.Now()}
	t.nextRequest = (t.nextRequest + 1) % maxEarlyRequests
	p := t.findByLayerLocked(repo, d)
	t.mu.Unlock()
	p.noteRequest(d)
}

// add returns the pull of p's image, which is p unless another exists. It returns nil if the table is full.
func (t *pullTable) add(p *pull) *pull {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.IndexFunc(t.list, func(other *pull) bool { return other.digest == p.digest }); i >= 0 {
		return t.list[i]
	}
	if len(t.list) >= maxImagePulls {
		return nil
	}
	for _, r := range t.requests {
		i, hasLayer := p.indexes[r.digest]
		isRecent := r.repo == p.repo && time.Since(r.at) < earlyRequestTTL
		if isRecent && hasLayer && p.window.Layers[i].IsHeld {
			p.window.Layers[i].WasRequested = true
		}
	}
	t.list = append(t.list, p)
	return p
}

func (t *pullTable) remove(p *pull) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.list = slices.DeleteFunc(t.list, func(other *pull) bool { return other == p })
}
