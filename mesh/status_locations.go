package mesh

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Whereabouts tells which nodes hold some blobs, according to the members' answers.
type Whereabouts struct {
	// Holders has the sorted IDs of the nodes that hold each blob durably. A blob that no node
	// reported has no entry.
	Holders map[digest.Digest][]string
	// Silent has the sorted IDs of the members that are down or did not answer for all blobs. Their
	// copies may be missing from Holders.
	Silent []string
}

// Where asks all live members, including this one, which of ds they hold. That costs one request per
// member for every peers.MaxHoldingsDigests blobs, so the caller must limit ds and how often it calls. It
// fails if no members are known, a digest is invalid or ctx ends. A member that does not answer is
// not an error.
func (b *Blobs) Where(ctx context.Context, ds []digest.Digest) (Whereabouts, error) {
	nodes := b.self.Members.Ring().Nodes()
	if len(nodes) == 0 {
		return Whereabouts{}, oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	slices.SortFunc(nodes, func(a, b ring.Node) int { return cmp.Compare(a.ID, b.ID) })
	ds = slices.Compact(slices.Sorted(slices.Values(ds)))
	if _, err := peers.PackDigests(ds); err != nil { // an invalid digest would otherwise make every member appear silent
		return Whereabouts{}, err
	}
	// Sent to a whole zone at once, a long list would fill a thin link until the requests time out.
	slots := make(chan struct{}, peers.MaxConcurrentRequests)
	var mu sync.Mutex
	held := map[string][]digest.Digest{} // also has what a member said before it broke off
	silent := peer.Broadcast(ctx, nodes, b.peers.IsDown, 0, func(ctx context.Context, n ring.Node) error {
		slots <- struct{}{}
		defer func() { <-slots }()
		answer, err := b.HeldBy(ctx, n.ID, ds)
		mu.Lock()
		defer mu.Unlock()
		held[n.ID] = answer
		return err
	})
	if ctx.Err() != nil {
		return Whereabouts{}, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	w := Whereabouts{Holders: map[digest.Digest][]string{}}
	for _, n := range nodes {
		for _, d := range held[n.ID] {
			w.Holders[d] = append(w.Holders[d], n.ID)
		}
	}
	for _, s := range silent {
		b.self.Log.Debug("a member does not say what it holds", "node", s.Member.ID, "error", s.Err, "request", oci.RequestID(ctx))
		w.Silent = append(w.Silent, s.Member.ID)
	}
	return w, nil
}

// CopyStates returns the state of the copy of each of ds on a member, which may be this node.
func (b *Blobs) CopyStates(ctx context.Context, node string, ds []digest.Digest) (states []ring.CopyState, _ error) {
	for part := range slices.Chunk(ds, peers.MaxHoldingsDigests) {
		answer, err := b.reconciler.FetchCopyStates(ctx, node, part, "")
		if err != nil {
			return nil, err
		}
		states = append(states, answer...)
	}
	return states, nil
}
