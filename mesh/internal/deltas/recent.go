package deltas

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// maxRecentLayers is how many large layers a node remembers, and how many small ones.
	// They are the bases of last resort, for an image that has both a new repository and a new base image.
	maxRecentLayers = 64
	// maxRecentLayerScan limits the stored blobs that a node examines once after its start, to find
	// the layers that it used last.
	maxRecentLayerScan = 10_000
)

// recentLayer is a layer that a node fetched or used lately.
type recentLayer struct {
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"`
	Used   time.Time     `json:"used"`
}

// recentLayers lists a node's latest layers. They are the delta bases of last resort, for a layer of
// which the metadata knows no earlier version, or a wrong one. A listed layer may be gone. The zero value is ready to
// use.
type recentLayers struct {
	scanOnce sync.Once

	mu sync.Mutex
	// Both lists have the newest layer first. They are apart, so that many small layers do not displace the large ones.
	large, small []recentLayer
}

func (r *recentLayers) add(l recentLayer) {
	if l.Size < MinBlobSize {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	list := &r.large
	if l.Size < MinAwaitedBlobSize {
		list = &r.small
	}
	layers := slices.DeleteFunc(*list, func(old recentLayer) bool { return old.Digest == l.Digest })
	at, _ := slices.BinarySearchFunc(layers, l, newestFirst)
	layers = slices.Insert(layers, at, l)
	*list = layers[:min(len(layers), maxRecentLayers)]
}

func newestFirst(a, b recentLayer) int { return b.Used.Compare(a.Used) }

// list returns a copy of the recent layers. The large ones come first.
// The first call scans local to add the layers that were stored before the node started.
func (r *recentLayers) list(ctx context.Context, local Store) []recentLayer {
	r.scanOnce.Do(func() {
		left := maxRecentLayerScan
		_ = local.Walk(context.WithoutCancel(ctx), "", func(d digest.Digest, size int64, used time.Time) bool { // an incomplete list is still useful
			r.add(recentLayer{d, size, used})
			left--
			return left > 0
		})
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Concat(r.large, r.small)
}

// ServeRecentLayers answers GET /blobs/recent.
func (s *Service) ServeRecentLayers(w http.ResponseWriter, r *http.Request) error {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(s.recentLayers.list(r.Context(), s.local)) // a write error means that the peer has gone
	return nil
}

// recentLayersInZone returns the layers that the nodes of this zone fetched recently, newest first.
func (s *Service) recentLayersInZone(ctx context.Context) []recentLayer {
	all := s.recentLayers.list(ctx, s.local)
	fetchLayers := func(ctx context.Context, n ring.Node) (layers []recentLayer, err error) {
		err = s.peers.CallJSON(ctx, s.self.Timeouts.Answer, n.ID, "/blobs/recent", nil, &layers)
		return layers, err
	}
	// A partial list is still useful.
	answers, _ := peer.Gather(ctx, s.peers.ZonePeers(), nil, peers.ProbeTimeout, fetchLayers)
	for _, a := range answers {
		all = append(all, a.Value[:min(len(a.Value), 2*maxRecentLayers)]...)
	}
	all = slices.DeleteFunc(all, func(l recentLayer) bool {
		_, err := oci.ParseDigest(string(l.Digest))
		return err != nil || l.Size < MinBlobSize
	})
	slices.SortStableFunc(all, newestFirst)
	return all
}

// NoteLayer records that this node has fetched a layer, which may become a base.
func (s *Service) NoteLayer(d digest.Digest, size int64) {
	s.recentLayers.add(recentLayer{d, size, time.Now()})
}
