package provenance

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

const (
	pollTimeout     = 500 * time.Millisecond // how long a pull waits for other nodes' records
	slowRecorderTTL = 10 * time.Minute       // how long pulls do not wait for a node that missed pollTimeout
)

// Peers is how a Guard reaches the records of other nodes.
type Peers interface {
	ListMembers() []ring.Node
	// ListLikelyFetchers returns the live nodes that most likely fetched d, and so have a record of it.
	ListLikelyFetchers(u *upstreams.Upstream, d digest.Digest) []string
	// FetchRecord returns what Guard.ListRecorded returns at the node id.
	FetchRecord(ctx context.Context, id string, d digest.Digest) ([]string, error)
}

// pollKey names one node's record of a blob.
type pollKey struct {
	node string
	blob digest.Digest
}

// recordPolls is the state of pollRecorders.
type recordPolls struct {
	running   work.Flights[pollKey, struct{}]
	answered  work.Cache[pollKey, struct{}]
	slowNodes work.Cache[string, struct{}]
}

// pollRecorders copies the provenance records of d from the nodes that most likely fetched it, and reports
// whether all of them answered. Because ordinary pulls call it, it waits at most pollTimeout, and does not
// wait at all for a node that recently exceeded that timeout. A late answer still applies to later pulls.
func (g *Guard) pollRecorders(ctx context.Context, u *upstreams.Upstream, d digest.Digest) (isComplete bool) {
	unasked := slices.DeleteFunc(g.cfg.Peers.ListLikelyFetchers(u, d), func(id string) bool {
		_, hasAnswered := g.polls.answered.Get(pollKey{id, d})
		return hasAnswered || id == g.cfg.ID
	})
	silent := peer.Broadcast(ctx, unasked, nil, 0, func(ctx context.Context, id string) error { return g.pollRecorder(ctx, id, d) })
	return len(silent) == 0
}

// pollRecorder copies the provenance record of d from the node id. It waits at most pollTimeout, or not at
// all if that node was recently slow; the request continues in the background.
func (g *Guard) pollRecorder(ctx context.Context, id string, d digest.Digest) error {
	key := pollKey{id, d}
	timeout := pollTimeout
	if _, isSlow := g.polls.slowNodes.Get(id); isSlow {
		timeout = 0
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := g.polls.running.Do(ctx, g.cfg.Background, key, requestTimeout, func(ctx context.Context) (struct{}, error) {
		markSlow := time.AfterFunc(pollTimeout, func() { g.polls.slowNodes.Put(id, struct{}{}, slowRecorderTTL) })
		wasHeld := g.cfg.IsHeld(d)
		err := g.copyRecordFromNode(ctx, id, d)
		if markSlow.Stop() {
			g.polls.slowNodes.Remove(id)
		}
		if err == nil && wasHeld { // an answer from before the blob arrived says nothing about its origin
			g.polls.answered.Put(key, struct{}{}, recordCacheTTL)
		}
		return struct{}{}, err
	})
	return err
}

// copyRecordFromNode fetches the provenance record of d from the node id, and merges it into this node's
// record.
func (g *Guard) copyRecordFromNode(ctx context.Context, id string, d digest.Digest) error {
	repos, err := g.cfg.Peers.FetchRecord(ctx, id, d)
	if err == nil && len(repos) > 0 {
		g.Record(ctx, d, repos...)
	}
	return err
}

// isAnyNodeDown reports whether a member is down and expected back. ListLikelyFetchers omits it.
func (g *Guard) isAnyNodeDown() bool {
	return slices.ContainsFunc(g.cfg.Peers.ListMembers(), func(n ring.Node) bool { return n.Down && !n.Out })
}

// copyRecords adds the given nodes' records of d to this node's. Nodes that do not respond in time, and those of earlier
// versions, add nothing, which only makes a proof necessary.
func (g *Guard) copyRecords(ctx context.Context, d digest.Digest, nodes []string) {
	others := slices.DeleteFunc(nodes, func(id string) bool { return id == g.cfg.ID })
	peer.Broadcast(ctx, others, nil, requestTimeout, func(ctx context.Context, id string) error { return g.copyRecordFromNode(ctx, id, d) })
}

// liveNodes returns the IDs of the members that gossip does not see as down.
func (g *Guard) liveNodes() (ids []string) {
	for _, n := range g.cfg.Peers.ListMembers() {
		if !n.Down {
			ids = append(ids, n.ID)
		}
	}
	return ids
}
