package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxCallResponseSize limits the response to callPeer. The longest response is a list of garbage
// candidates.
const maxCallResponseSize = 512 * (MaxCandidates + 1)

// callPeer sends a small request to a member and returns the response body, which must arrive
// completely within timeout. A member that does not answer is marked as unresponsive.
func (b *Blobs) callPeer(ctx context.Context, timeout time.Duration, req peer.Request) ([]byte, error) {
	callCtx, cancel := context.WithTimeoutCause(ctx, timeout, errNoAnswer)
	defer cancel()
	req.Idempotent = true
	req.MaxResponse = maxCallResponseSize
	b.lastAsked.Store(req.Node, time.Now())
	body, err := peer.Do(callCtx, b.client, req)
	if errors.Is(err, peer.ErrNoResponse) && ctx.Err() == nil {
		b.unresponsive.Store(req.Node, time.Now())
	}
	return body, unavailableIfUnreadable(err)
}

// callPeerJSON sends a small JSON request to a member, and decodes the response into out. The request is a
// POST with in as its body, or a GET if in is nil.
func (b *Blobs) callPeerJSON(ctx context.Context, timeout time.Duration, node, path string, in, out any) error {
	req := peer.Request{Node: node, Path: path, JSON: in}
	if in == nil {
		req.Method = http.MethodGet
	}
	body, err := b.callPeer(ctx, timeout, req)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, out); err != nil {
		return oci.ErrUnavailable.Because("unreadable answer from a peer").Wrap(err)
	}
	return nil
}

// unavailableIfUnreadable wraps peer.ErrBadResponse in ErrUnavailable, so that a client whose request
// depended on the peer retries. It returns other errors, and nil, unchanged.
func unavailableIfUnreadable(err error) error {
	if errors.Is(err, peer.ErrBadResponse) {
		return oci.ErrUnavailable.Because("unreadable answer from a peer").Wrap(err)
	}
	return err
}

// writeJSON responds with v as JSON. It always returns nil, so that a handler can return its result.
func (b *Blobs) writeJSON(w http.ResponseWriter, v any) error {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // a write error means that the peer has gone
	return nil
}

// forEachLiveNode calls fn for each of nodes that is not down, a few at a time, and waits for all
// calls. i is the node's index in nodes.
func (b *Blobs) forEachLiveNode(nodes []ring.Node, fn func(i int, node string)) {
	var asking errgroup.Group
	asking.SetLimit(maxConcurrentRequests)
	for i, n := range nodes {
		if n.Down && n.ID != b.id {
			continue
		}
		asking.Go(func() error {
			fn(i, n.ID)
			return nil
		})
	}
	_ = asking.Wait() // the goroutines return no errors
}
