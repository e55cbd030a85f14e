package mirror

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	pollTimeout     = 500 * time.Millisecond // how long a pull waits for other nodes' records
	slowRecorderTTL = 10 * time.Minute       // how long pulls do not wait for a node that missed pollTimeout
)

// recordPolls is the state of pollRecorders. Each reference is a node ID and a digest.
type recordPolls struct {
	running   flightGroup[struct{}]
	answered  ttlCache[reference, struct{}]
	slowNodes ttlCache[string, struct{}]
}

// likelyRecorders returns the nodes that most likely fetched d, and so have a record of it. The blob
// may have come from another upstream than u, whose fetchers are in other zones.
func (m *Mirror) likelyRecorders(u *upstreamConfig, d digest.Digest) (ids []string) {
	for _, source := range append([]*upstreamConfig{u}, m.upstreams.Current().All()...) {
		if source == u || !slices.Equal(source.Zones, u.Zones) {
			fetchers := m.rankFetchers(source, d)
			ids = append(ids, fetchers[:min(len(fetchers), maxNodeFailures)]...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// pollRecorders copies the provenance records of d from the nodes that most likely fetched it, and reports
// whether all of them answered. Because ordinary pulls call it, it waits at most pollTimeout, and does not
// wait at all for a node that recently exceeded that timeout. A late answer still applies to later pulls.
func (m *Mirror) pollRecorders(ctx context.Context, u *upstreamConfig, d digest.Digest) (isComplete bool) {
	var requests sync.WaitGroup
	var hasFailed atomic.Bool
	for _, id := range m.likelyRecorders(u, d) {
		if _, hasAnswered := m.polls.answered.get(reference{id, d.String()}); hasAnswered || id == m.ID {
			continue
		}
		requests.Go(func() {
			if m.pollRecorder(ctx, id, d) != nil {
				hasFailed.Store(true)
			}
		})
	}
	requests.Wait()
	return !hasFailed.Load()
}

// pollRecorder copies the provenance record of d from the node id. It waits at most pollTimeout, or not at
// all if that node was recently slow; the request continues in the background.
func (m *Mirror) pollRecorder(ctx context.Context, id string, d digest.Digest) error {
	key := reference{id, d.String()}
	timeout := pollTimeout
	if _, isSlow := m.polls.slowNodes.get(id); isSlow {
		timeout = 0
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := m.polls.running.do(ctx, m, key, func(ctx context.Context) (struct{}, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
		defer cancel()
		markSlow := time.AfterFunc(pollTimeout, func() { m.polls.slowNodes.put(id, struct{}{}, slowRecorderTTL) })
		wasHeld := m.Held(d)
		err := m.copyProvenanceFromNode(ctx, id, d)
		if markSlow.Stop() {
			m.polls.slowNodes.remove(id)
		}
		if err == nil && wasHeld { // an answer from before the blob arrived says nothing about its origin
			m.polls.answered.put(key, struct{}{}, provenanceCacheTTL)
		}
		return struct{}{}, err
	})
	return err
}

// copyProvenanceFromNode fetches the provenance record of d from the node id, and merges it into this node's
// record.
func (m *Mirror) copyProvenanceFromNode(ctx context.Context, id string, d digest.Digest) error {
	var repos []string
	err := peer.Call(ctx, m.Client, peer.Request{Node: id, Path: provenancePath, JSON: d, Idempotent: true}, &repos)
	if peer.StatusCode(err) == http.StatusNotFound {
		return nil // an earlier version, which keeps no records
	}
	if err == nil && len(repos) > 0 {
		m.recordProvenance(ctx, d, repos...)
	}
	return err
}

// isAnyNodeDown reports whether a member is down and expected back. likelyRecorders omits it.
func (m *Mirror) isAnyNodeDown() bool {
	return slices.ContainsFunc(m.Ring().Nodes(), func(n ring.Node) bool { return n.Down && !n.Out })
}

// copyProvenance adds the given nodes' records of d to this node's. Nodes that do not respond in
// time, and those of earlier versions, add nothing.
func (m *Mirror) copyProvenance(ctx context.Context, d digest.Digest, nodes []string) {
	ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	var requests errgroup.Group
	requests.SetLimit(16)
	for _, id := range nodes {
		if id == m.ID {
			continue
		}
		requests.Go(func() error {
			_ = m.copyProvenanceFromNode(ctx, id, d) // a missing record only makes a proof necessary
			return nil
		})
	}
	_ = requests.Wait() // always nil
}

// liveNodes returns the IDs of the members that gossip does not see as down.
func (m *Mirror) liveNodes() (ids []string) {
	for _, n := range m.Ring().Nodes() {
		if !n.Down {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// serveBlobRepositories returns the handler that tells a peer which repositories this node has recorded for a blob.
func (m *Mirror) serveBlobRepositories(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var d digest.Digest
		if decodeRequest(r, &d) != nil || d.Validate() != nil {
			refuse(w, oci.ErrDigestInvalid)
			return
		}
		_ = json.NewEncoder(w).Encode(m.provenance.repos(d)) // fails only if the peer has disconnected
	}
}
