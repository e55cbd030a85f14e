package peers

import (
	"context"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxSharedConnections is how many connections to other zones carry the small requests of restores and imports. A single
// connection would spend many round trips in TCP's slow start, and a connection for each request 6 KB on its handshake.
const maxSharedConnections = 64

// requestOverhead is about the bytes that a request takes beside its body.
const requestOverhead = 256

// sharedConnections counts the bytes of the requests on each shared connection. The zero value is ready for use.
type sharedConnections struct {
	mu     sync.Mutex
	byNode map[string]*[maxSharedConnections]int64 // at most one entry per member
}

// acquire returns the number of the least busy of the first n connections to node. It prefers low numbers, so that few
// requests need few handshakes.
func (s *sharedConnections) acquire(node string, n int, bytes int64) (number int, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byNode == nil {
		s.byNode = map[string]*[maxSharedConnections]int64{}
	}
	if s.byNode[node] == nil {
		s.byNode[node] = new([maxSharedConnections]int64)
	}

	load := s.byNode[node][:n]
	i := slices.Index(load, slices.Min(load))
	load[i] += bytes
	return i + 1, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		load[i] -= bytes
	}
}

// SharesConnections reports whether small requests of ctx to node share connections. Only those of a bulk job to
// another zone do, so that a client's request never waits behind their bytes.
func (c *Client) SharesConnections(ctx context.Context, node string) bool {
	return bulk.IsInGroup(ctx) && !c.isInZone(node) && c.mayShareConnections()
}

func (c *Client) mayShareConnections() bool {
	return c.self.MayShareConnections != nil && c.self.MayShareConnections()
}

// ChooseConnection returns the context for a small request to node, whose body has size bytes. The caller must call release
// after the response.
func (c *Client) ChooseConnection(ctx context.Context, node string, size int64) (_ context.Context, release func()) {
	if !c.SharesConnections(ctx, node) {
		return ctx, func() {}
	}

	owners := c.listRemoteOwners(c.self.Members.Ring())
	number, release := c.shared.acquire(node, maxConnectionsPerOwner(owners), requestOverhead+size)
	return peer.WithSharedConnection(ctx, number), release
}

// OpenSharedConnections prepares, in the background, for the copies of a job's small blobs. It counts them only if the
// job must wait for them to reach another zone.
func (c *Client) OpenSharedConnections(ctx context.Context, countBlobs func() int) {
	r := c.self.Members.Ring()
	if r.WriteQuorum().Zones < 2 || !c.mayShareConnections() {
		return
	}

	// With the default of three copies, at most two of each blob leave this zone.
	blobs := countBlobs()
	owners := c.listRemoteOwners(r)
	perOwner := min(blobs, maxConnectionsPerOwner(owners))
	connections := min(len(owners)*perOwner, 2*blobs, maxSharedConnections)
	for i := range connections {
		number := 1 + i/len(owners)
		c.pingInBackground(peer.WithSharedConnection(ctx, number), owners[i%len(owners)].ID)
	}
}

func maxConnectionsPerOwner(owners []ring.Node) int {
	return max(1, maxSharedConnections/max(1, len(owners)))
}
