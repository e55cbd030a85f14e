package peers

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// MaxConcurrentRequests limits how many members are queried at once, for example about a blob that
// they probably lack.
const MaxConcurrentRequests = 8

// maxCallResponseSize limits the response to Call. The longest response is a list of garbage
// candidates: about a thousand entries of up to 512 bytes.
const maxCallResponseSize = 512 << 10

// Call sends a small request to a member and returns the response body, which must arrive
// completely within timeout. A member that does not answer is marked as unresponsive.
func (c *Client) Call(ctx context.Context, timeout time.Duration, req peer.Request) ([]byte, error) {
	callCtx, cancel := context.WithTimeoutCause(ctx, timeout, ErrNoAnswer)
	defer cancel()
	req.Idempotent = true
	req.MaxResponse = maxCallResponseSize
	c.noteRequest(ctx, req.Node)
	body, err := peer.Do(callCtx, c.client, req)
	if errors.Is(err, peer.ErrNoResponse) && ctx.Err() == nil {
		c.MarkUnresponsive(req.Node)
	}
	return body, unavailableIfUnreadable(err)
}

// OpenStream sends an idempotent request to a member, and returns the body of its response. The caller limits the wait.
func (c *Client) OpenStream(ctx context.Context, req peer.Request) (io.ReadCloser, error) {
	req.Idempotent = true
	c.noteRequest(ctx, req.Node)
	return peer.Open(ctx, c.client, req)
}

// CallJSON sends a small JSON request to a member, and decodes the response into out. The request is a
// POST with in as its body, or a GET if in is nil.
func (c *Client) CallJSON(ctx context.Context, timeout time.Duration, node, path string, in, out any) error {
	req := peer.Request{Node: node, Path: path, JSON: in}
	if in == nil {
		req.Method = http.MethodGet
	}
	body, err := c.Call(ctx, timeout, req)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, out); err != nil {
		return oci.ErrUnavailable.Because("unreadable answer from a peer").Wrap(err)
	}
	return nil
}

// GetLong decodes the JSON response to a GET into out. It waits for as long as the member reports progress.
func (c *Client) GetLong(ctx context.Context, node, path string, out any) error {
	req := peer.Request{Method: http.MethodGet, Node: node, Path: path, Idempotent: true, IsLong: true, MaxResponse: maxCallResponseSize}
	return unavailableIfUnreadable(peer.Call(ctx, c.client, req, out))
}

// unavailableIfUnreadable wraps peer.ErrBadResponse in ErrUnavailable, so that a client whose request
// depended on the peer retries. It returns other errors, and nil, unchanged.
func unavailableIfUnreadable(err error) error {
	if errors.Is(err, peer.ErrBadResponse) {
		return oci.ErrUnavailable.Because("unreadable answer from a peer").Wrap(err)
	}
	return err
}

// IsDown reports whether n is another member that gossip shows as down. It is for peer.Gather.
func (c *Client) IsDown(n ring.Node) bool { return n.Down && n.ID != c.self.ID }
