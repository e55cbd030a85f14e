package mesh

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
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
		copying, copyCtx := errgroup.WithContext(ctx)
		copying.SetLimit(reconcile.MaxConcurrentRepairs)
		for _, d := range b.blobsWithoutQuorum(ctx, batch) {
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
	}
	quorum := r.WriteQuorum()
	unconfirmed := slices.Clone(ds)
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
		b.askForHoldings(ctx, byNode, func(n ring.Node, held []digest.Digest) bool {
			for _, d := range held {
				holders[d] = append(holders[d], n)
			}
			unconfirmed = slices.DeleteFunc(unconfirmed, func(d digest.Digest) bool { return quorum.Missing(holders[d]) == 0 })
			return len(unconfirmed) == 0
		})
	}
	return unconfirmed
}

// fetchAndReplicate stores d on this node, and replicates it as if a client had uploaded it.
func (b *Blobs) fetchAndReplicate(ctx context.Context, d digest.Digest) error {
	if err := b.refuseIfNoLiveHolder(ctx, d); err != nil {
		return err
	}
	b.unthrottle(d)
	switch err := b.obtainNow(ctx, d); {
	case errors.Is(err, oci.ErrBlobUnknown):
		return oci.ErrManifestBlobUnknown.Because("no node holds the blob %s: push it again", d)
	case err != nil:
		return asOCIError(err)
	}
	return b.replicate(ctx, d, "")
}

// HasLiveCopy reports whether a node that is up may hold d, which must be linked. It is false only if
// all such nodes deny having d, because a node that does not answer may merely be behind a busy link.
// A pushing client should then upload the blob again.
//
// In a healthy mesh this costs at most one request to each owner in this zone, and none to another
// zone: a zone without an owner trusts the link, because a blob that no member holds is recorded as
// lost.
func (b *Blobs) HasLiveCopy(ctx context.Context, d digest.Digest) bool {
	if b.local.CanRead(d) {
		return true
	}
	r := b.self.Members.Ring()
	hasLocalOwner := slices.ContainsFunc(r.Owners(d), func(n ring.Node) bool { return n.Zone == b.self.Zone })
	isFailing := func(n ring.Node) bool {
		return (n.Zone != b.self.Zone && n.Weight > 0 && b.silentZones.Has(n.Zone)) || (n.Down && (n.Weight > 0 || n.Out || n.Leaves))
	}
	if !hasLocalOwner && !slices.ContainsFunc(r.Nodes(), isFailing) {
		return true
	}
	return b.searchForCopy(ctx, r, d, true)
}

// HasProvenCopy reports whether a node that is up says that it holds d. Unlike HasLiveCopy it trusts
// neither the link nor silence, so it may cost a request to another zone. It is for callers that are about
// to call an image complete.
func (b *Blobs) HasProvenCopy(ctx context.Context, d digest.Digest) bool {
	return b.local.Has(d) || b.searchForCopy(ctx, b.self.Members.Ring(), d, false)
}

// searchForCopy asks the other nodes for d. The owners come first, those in this zone before all, so that
// a member that stays down does not make every HEAD ask the whole mesh.
func (b *Blobs) searchForCopy(ctx context.Context, r *ring.Ring, d digest.Digest, isSilenceEnough bool) bool {
	localOwners := slices.DeleteFunc(r.Owners(d), func(n ring.Node) bool { return n.Zone != b.self.Zone })
	var asked []ring.Node
	for _, group := range [][]ring.Node{localOwners, r.Owners(d), r.Nodes()} {
		group = slices.DeleteFunc(group, func(n ring.Node) bool { return peers.ContainsNode(asked, n.ID) })
		if isHeld, unanswered := b.askPeersForCopy(ctx, group, d); isHeld || (isSilenceEnough && unanswered > 0) {
			return true
		}
		asked = append(asked, group...)
	}
	return false
}

// isHeldByAny reports whether another live node among nodes says within link.SilenceTimeout that it holds
// d.
func (b *Blobs) isHeldByAny(ctx context.Context, nodes []ring.Node, d digest.Digest) bool {
	isHeld, _ := b.askPeersForCopy(ctx, nodes, d)
	return isHeld
}

// askPeersForCopy asks the given nodes whether they hold d, and returns as soon as one does. It skips this
// node and nodes that are down. unanswered counts the asked nodes that had not replied by then.
func (b *Blobs) askPeersForCopy(ctx context.Context, nodes []ring.Node, d digest.Digest) (isHeld bool, unanswered int) {
	byNode := map[ring.Node][]digest.Digest{}
	for _, n := range nodes {
		if n.ID != b.self.ID && !n.Down {
			byNode[n] = []digest.Digest{d}
		}
	}
	unanswered = len(byNode)
	b.askForHoldings(ctx, byNode, func(_ ring.Node, held []digest.Digest) bool {
		unanswered--
		isHeld = len(held) > 0
		return isHeld
	})
	return isHeld, unanswered
}

// askForHoldings asks each node which of its listed blobs it holds, and passes the answers to
// onAnswer in the caller's goroutine. It returns when onAnswer returns true, all nodes have answered
// or failed, link.SilenceTimeout has passed, or ctx has ended.
//
// Requests that are under way then finish in the background, because cancelling one would close a
// connection that the next push needs.
func (b *Blobs) askForHoldings(
	ctx context.Context, byNode map[ring.Node][]digest.Digest, onAnswer func(n ring.Node, held []digest.Digest) (isEnough bool),
) {
	type answer struct {
		node ring.Node
		held []digest.Digest
	}
	waiting, cancel := context.WithTimeout(ctx, link.SilenceTimeout)
	defer cancel()
	answers := make(chan answer, len(byNode))
	askAll := func(ctx context.Context) {
		defer close(answers)
		var asking sync.WaitGroup
		defer asking.Wait()
		slots := make(chan struct{}, maxPlacements)
		for n, ds := range byNode {
			select {
			case slots <- struct{}{}:
			case <-waiting.Done():
				return
			}
			asking.Go(func() {
				defer func() { <-slots }()
				if held, err := b.HeldBy(ctx, n.ID, ds); err == nil {
					b.silentZones.Remove(n.Zone)
					answers <- answer{n, held}
				}
			})
		}
	}
	if len(byNode) == 0 || !b.self.Tasks.Start(ctx, askAll) {
		return
	}
	for {
		select {
		case a, more := <-answers:
			if !more || onAnswer(a.node, a.held) {
				return
			}
		case <-waiting.Done():
			return
		}
	}
}
