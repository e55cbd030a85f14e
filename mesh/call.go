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

// maxCallResponseSize bounds the answer to a call, of which a list of candidates is the longest.
const maxCallResponseSize = 512 * (MaxCandidates + 1)

// callPeer sends a member a small request and returns its answer, which must be
// complete in time. A member that gives none is asked last for a while.
func (b *Blobs) callPeer(ctx context.Context, timeout time.Duration, method, node, path string, body []byte) ([]byte, error) {
	late, cancel := context.WithTimeoutCause(ctx, timeout, errNoAnswer)
	defer cancel()
	req, err := http.NewRequestWithContext(late, method, "https://"+node+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header["Idempotency-Key"] = nil // as in do: a connection that is gone is no answer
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

// callPeerJSON is call for what a member answers as JSON, which it decodes into out.
// It sends in as JSON, or nothing where that is nil.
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

// writeJSON ends a handler whose answer is v as JSON.
func (b *Blobs) writeJSON(w http.ResponseWriter, v any) error {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // a client that does not read it has gone
	return nil
}

// forEachLiveNode calls ask for those of nodes that do not seem down, a few at a time, and
// returns once all have returned.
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
	_ = asking.Wait() // always nil
}
