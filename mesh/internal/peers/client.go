package peers

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// UnresponsiveTTL is how long a node that did not answer is tried last.
const UnresponsiveTTL = 5 * time.Second

const (
	// warmUpInterval is the minimum time between rounds of WarmUpLinks. It is shorter than the time
	// after which an idle connection is closed.
	warmUpInterval = 30 * time.Second
	// idleConnectionTTL must equal the IdleConnTimeout of the client for peers, see trust.Dialer.Client.
	idleConnectionTTL = 90 * time.Second
)

// Client sends requests to other members, and remembers which of them answer. It is safe for concurrent use.
type Client struct {
	self          *Self
	client        *http.Client
	isUnreachable func(id string) bool // may be nil
	lastAsked     sync.Map             // node ID -> time of the last request to it; at most one entry per member
	unresponsive  sync.Map             // node ID -> time of its last unanswered request; at most one entry per member
	uplink        uplink
	neighbours    neighbours
	shared        sharedConnections

	mu       sync.Mutex
	warmedAt time.Time // start of the last round of WarmUpLinks
}

// NewClient returns a Client that sends requests to https://<UUID>/... through client. isUnreachable, which may be
// nil, reports whether this node has no direct link to a member.
func NewClient(self *Self, client *http.Client, isUnreachable func(id string) bool) *Client {
	return &Client{self: self, client: client, isUnreachable: isUnreachable, uplink: uplink{turn: make(chan struct{}, 1)}}
}

// Do sends a request to the member that its URL names. The caller limits the wait, and calls MarkUnresponsive.
func (c *Client) Do(req *http.Request) (*http.Response, error) {
	resp, err := c.client.Do(req)
	c.noteRequest(req.Context(), req.URL.Host)
	return resp, err
}

// noteRequest records that node may have an idle connection for ConnectAhead's caller.
func (c *Client) noteRequest(ctx context.Context, node string) {
	if peer.SharedConnection(ctx) == 0 {
		c.lastAsked.Store(node, time.Now())
	}
}

// MarkUnresponsive records that node has not answered a request.
func (c *Client) MarkUnresponsive(node string) { c.unresponsive.Store(node, time.Now()) }

// IsUnresponsive reports whether node failed to answer within the last UnresponsiveTTL. Gossip takes
// longer to mark a node as down, and meanwhile each blob of an image would wait for its own timeout.
// A node to which the direct link is broken also counts, because a relay costs two links.
func (c *Client) IsUnresponsive(node string) bool {
	if c.isUnreachable != nil && c.isUnreachable(node) {
		return true
	}
	at, ok := c.unresponsive.Load(node)
	return ok && time.Since(at.(time.Time)) < UnresponsiveTTL
}

// ZonePeers returns the other live and responsive nodes of this zone.
func (c *Client) ZonePeers() (nodes []ring.Node) {
	for _, n := range c.self.Members.Ring().Nodes() {
		if n.Zone != c.self.Zone || n.ID == c.self.ID {
			continue
		}
		if !n.Down && !c.IsSilentNeighbour(n.ID) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Ping sends the cheapest request that nodes of every version answer.
func (c *Client) Ping(ctx context.Context, node string) error {
	_, err := c.RequestHoldings(ctx, node, []digest.Digest{})
	return err
}

// ConnectAhead opens a connection to node in the background, so that the handshake overlaps with the caller's
// other work. It spares a node that may have an idle connection, because the ping would take that one from the
// caller's request.
func (c *Client) ConnectAhead(ctx context.Context, node string) {
	if at, ok := c.lastAsked.Load(node); ok && time.Since(at.(time.Time)) < idleConnectionTTL {
		return
	}
	c.pingInBackground(ctx, node)
}

// WarmUpLinks opens connections to a few owners in other zones in the background, if the write quorum spans
// several zones. The handshakes then overlap with the client's upload.
func (c *Client) WarmUpLinks(ctx context.Context, r *ring.Ring) {
	if r.WriteQuorum().Zones < 2 || !c.tryStartWarmUp() {
		return
	}

	owners := c.listRemoteOwners(r)
	for _, n := range owners[:min(len(owners), MaxConcurrentRequests)] {
		c.self.Tasks.Start(ctx, func(ctx context.Context) { _ = c.Ping(ctx, n.ID) }) // the copy reports any failure
	}
}

// listRemoteOwners returns the live nodes of other zones that store blobs.
func (c *Client) listRemoteOwners(r *ring.Ring) (owners []ring.Node) {
	for _, n := range r.Nodes() {
		if n.Zone != c.self.Zone && n.Weight > 0 && !n.Down {
			owners = append(owners, n)
		}
	}
	return owners
}

// pingInBackground leaves any failure to the request for which it opens a connection.
func (c *Client) pingInBackground(ctx context.Context, node string) {
	c.self.Tasks.Start(ctx, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, c.self.Timeouts.Answer/2) // before the node would count as unresponsive
		defer cancel()
		_ = c.Ping(ctx, node)
	})
}

// tryStartWarmUp reports whether a round of WarmUpLinks is due, and if so records its start.
func (c *Client) tryStartWarmUp() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.warmedAt) < warmUpInterval {
		return false
	}
	c.warmedAt = time.Now()
	return true
}
