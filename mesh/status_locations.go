package mesh

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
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
	held := make([][]digest.Digest, len(nodes))
	answered := make([]bool, len(nodes))
	b.peers.ForEachLiveNode(nodes, func(i int, node string) {
		var err error
		if held[i], err = b.HeldBy(ctx, node, ds); err != nil {
			b.self.Log.Debug("a member does not say what it holds", "node", node, "error", err, "request", oci.RequestID(ctx))
		}
		answered[i] = err == nil
	})
	if ctx.Err() != nil {
		return Whereabouts{}, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	w := Whereabouts{Holders: map[digest.Digest][]string{}}
	for i, n := range nodes {
		for _, d := range held[i] {
			w.Holders[d] = append(w.Holders[d], n.ID)
		}
		if !answered[i] {
			w.Silent = append(w.Silent, n.ID)
		}
	}
	return w, nil
}

// HeldBy returns those of ds that a member, which may be this node, holds durably. With an error,
// the result may be partial.
func (b *Blobs) HeldBy(ctx context.Context, node string, ds []digest.Digest) ([]digest.Digest, error) {
	var held []digest.Digest
	for part := range slices.Chunk(ds, peers.MaxHoldingsDigests) {
		yes, err := b.holdingsOfNode(ctx, node, part)
		if err != nil {
			return held, err
		}
		for i, d := range part {
			if yes[i] {
				held = append(held, d)
			}
		}
	}
	return held, nil
}

// holdingsOfNode reports, for each of ds, whether node holds the blob. node may be this node or a peer.
func (b *Blobs) holdingsOfNode(ctx context.Context, node string, ds []digest.Digest) ([]bool, error) {
	if node != b.self.ID {
		return b.peers.RequestHoldings(ctx, node, ds, "")
	}
	held := make([]bool, len(ds))
	for i, d := range ds {
		held[i] = b.local.Has(d)
	}
	return held, ctx.Err()
}
