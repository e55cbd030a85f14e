package mesh

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxCallResponseSize limits the response to callPeer. The longest response is a list of garbage
// candidates.
const maxCallResponseSize = 512 * (MaxCandidates + 1)

// callPeer sends a small request to a member and returns the response body, which must arrive
// completely within timeout. A member that does not answer is marked as unresponsive.
func (b *Blobs) callPeer(ctx context.Context, timeout time.Duration, method, node, path string, body []byte) ([]byte, error) {
	late, cancel := context.WithTimeoutCause(ctx, timeout, errNoAnswer)
	defer cancel()
	req, err := http.NewRequestWithContext(late, method, "https://"+node+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header["Idempotency-Key"] = nil // lets the transport retry on a stale connection, as in doWithBody
	resp, err := b.client.Do(req)
	if err != nil {
		if ctx.Err() == nil {
			b.unresponsive.Store(node, time.Now())
		}
		if cause := context.Cause(late); cause != nil {
			err = cause
		}
		return nil, fmt.Errorf("ask node %s: %w", node, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return nil, decodePeerError(resp)
	}
	answer, err := io.ReadAll(io.LimitReader(resp.Body, maxCallResponseSize+1))
	if err != nil || len(answer) > maxCallResponseSize {
		return nil, oci.ErrUnavailable.Because("half an answer from a peer").Wrap(err)
	}
	return answer, nil
}

// callPeerJSON is callPeer for JSON. It POSTs in, or sends a GET if in is nil, and decodes the
// response into out.
func (b *Blobs) callPeerJSON(ctx context.Context, timeout time.Duration, node, path string, in, out any) error {
	method, body := http.MethodGet, []byte(nil)
	if in != nil {
		var err error
		if body, err = json.Marshal(in); err != nil {
			return err
		}
		method = http.MethodPost
	}
	answer, err := b.callPeer(ctx, timeout, method, node, path, body)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(answer, out); err != nil {
		return oci.ErrUnavailable.Because("unreadable answer from a peer").Wrap(err)
	}
	return nil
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
