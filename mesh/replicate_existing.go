package mesh

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A client does not upload the blobs that the registry already has. This file makes sure that a push
// can rely on them.

// ConfirmInTwoZones returns once the blobs that list returns are durable in two zones, and makes the
// missing copies at client priority. The blobs must be linked, so that no copy is evicted before all
// owners have theirs. If pushes need only one zone, it does not call list.
//
// When the copies exist, this takes one round trip to the nearest other zone.
func (b *Blobs) ConfirmInTwoZones(ctx context.Context, list func() ([]digest.Digest, error)) error {
	if b.self.Members.Ring().WriteQuorum().Zones < 2 {
		return nil
	}
	ds, err := list()
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(ds))), peers.MaxHoldingsDigests) {
		unconfirmed := b.blobsWithoutQuorum(ctx, batch)
		if len(unconfirmed) > 0 && ctx.Err() != nil { // the answers are missing, not the copies
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}

		copying, copyCtx := errgroup.WithContext(ctx)
		copying.SetLimit(reconcile.MaxLargeCopies)
		for _, d := range unconfirmed {
			copying.Go(func() error { return b.fetchAndReplicate(copyCtx, d) })
		}
		if err := copying.Wait(); err != nil {
			return err
		}
	}
	return nil
}

// blobsWithoutQuorum returns those of the blobs ds whose known copies do not form a write quorum. It asks
// the owners first. Only for a blob that they cannot confirm does it ask the lower ranks, one of which may
// be the entry node of its upload.
func (b *Blobs) blobsWithoutQuorum(ctx context.Context, ds []digest.Digest) []digest.Digest {
	r := b.self.Members.Ring()
	self, _ := r.Node(b.self.ID)
	holders := map[digest.Digest][]ring.Node{}
	for _, d := range ds {
		if b.local.Has(d) {
			holders[d] = []ring.Node{self}
		}
		if saved := b.reconciler.Place(r, d, nil).BucketCopies(); saved != nil && b.bucket.ProbeObject(ctx, d) {
			holders[d] = append(holders[d], saved...)
		}
	}
	quorum := r.WriteQuorum()
	hasQuorum := func(d digest.Digest) bool { return quorum.Missing(holders[d]) == 0 }
	unconfirmed := slices.DeleteFunc(slices.Clone(ds), hasQuorum)
	lowerRanks := func(d digest.Digest) []ring.Node { return r.Rank(d)[len(r.Owners(d)):] }
	for _, listNodes := range []func(digest.Digest) []ring.Node{r.Owners, lowerRanks} {
		byNode := map[ring.Node][]digest.Digest{}
		for _, d := range unconfirmed {
			for _, n := range listNodes(d) {
				if n.ID != b.self.ID && !n.Down && !b.silentZones.Has(n.Zone) {
					byNode[n] = append(byNode[n], d)
				}
			}
		}
		b.downloads.AskForHoldings(ctx, byNode, func(n ring.Node, held []digest.Digest) bool {
			for _, d := range held {
				holders[d] = append(holders[d], n)
			}
			unconfirmed = slices.DeleteFunc(unconfirmed, hasQuorum)
			return len(unconfirmed) == 0
		})
	}
	return unconfirmed
}

// fetchAndReplicate stores d on this node, and replicates it as if a client had uploaded it.
func (b *Blobs) fetchAndReplicate(ctx context.Context, d digest.Digest) error {
	switch err := b.downloads.ObtainForPush(ctx, d); {
	case errors.Is(err, oci.ErrBlobUnknown):
		return oci.ErrManifestBlobUnknown.Because("no node holds the blob %s: push it again", d)
	case err != nil:
		return peers.AsOCIError(err)
	}
	return b.replicate(ctx, d, "")
}
