package download

import (
	"context"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxHoldingsRequests limits the members that AskForHoldings asks at once.
const maxHoldingsRequests = 64

// HasLiveCopy reports whether a node that is up may hold d, which must be linked. It is false only if
// all such nodes deny having d, because a node that does not answer may merely be behind a busy link.
// A pushing client should then upload the blob again.
//
// In a healthy mesh this costs at most one request to each owner in this zone, and none to another
// zone: a zone without an owner trusts the link, because a blob that no member holds is recorded as
// lost. A saved blob may be on no disk, so its mark is never trusted.
func (svc *Service) HasLiveCopy(ctx context.Context, d digest.Digest) bool {
	if svc.local.CanRead(d) {
		return true
	}
	r := svc.self.Members.Ring()
	if svc.bucket.Has(d) {
		return svc.bucket.ProbeObject(ctx, d) || svc.searchForCopy(ctx, r, d, false)
	}
	hasLocalOwner := slices.ContainsFunc(r.Owners(d), func(n ring.Node) bool { return n.Zone == svc.self.Zone })
	isFailing := func(n ring.Node) bool {
		return (n.Zone != svc.self.Zone && n.Weight > 0 && svc.silentZones.Has(n.Zone)) || (n.Down && (n.Weight > 0 || n.Out || n.Leaves))
	}
	if !hasLocalOwner && !slices.ContainsFunc(r.Nodes(), isFailing) {
		return true
	}
	return svc.searchForCopy(ctx, r, d, true)
}

// HasProvenCopy reports whether a node that is up says that it holds d, or the bucket does. Unlike HasLiveCopy it trusts
// neither the link nor silence, so it may cost a request to another zone. It is for callers that are about
// to call an image complete.
func (svc *Service) HasProvenCopy(ctx context.Context, d digest.Digest) bool {
	return svc.local.Has(d) || svc.searchForCopy(ctx, svc.self.Members.Ring(), d, false) || svc.bucket.ProbeObject(ctx, d)
}

// searchForCopy asks the other nodes for d. The owners come first, those in this zone before all, so that
// a member that stays down does not make every HEAD ask the whole mesh.
func (svc *Service) searchForCopy(ctx context.Context, r *ring.Ring, d digest.Digest, isSilenceEnough bool) bool {
	localOwners := slices.DeleteFunc(r.Owners(d), func(n ring.Node) bool { return n.Zone != svc.self.Zone })
	var asked []ring.Node
	for _, group := range [][]ring.Node{localOwners, r.Owners(d), r.Nodes()} {
		group = slices.DeleteFunc(group, func(n ring.Node) bool { return peers.ContainsNode(asked, n.ID) })
		if isHeld, unanswered := svc.askPeersForCopy(ctx, group, d); isHeld || (isSilenceEnough && unanswered > 0) {
			return true
		}
		asked = append(asked, group...)
	}
	return false
}

// isHeldByAny reports whether another live node among nodes says within link.SilenceTimeout that it holds
// d.
func (svc *Service) isHeldByAny(ctx context.Context, nodes []ring.Node, d digest.Digest) bool {
	isHeld, _ := svc.askPeersForCopy(ctx, nodes, d)
	return isHeld
}

// askPeersForCopy asks the given nodes whether they hold d, and returns as soon as one does. It skips this
// node and nodes that are down. unanswered counts the asked nodes that had not replied by then.
func (svc *Service) askPeersForCopy(ctx context.Context, nodes []ring.Node, d digest.Digest) (isHeld bool, unanswered int) {
	byNode := map[ring.Node][]digest.Digest{}
	for _, n := range nodes {
		if n.ID != svc.self.ID && !n.Down {
			byNode[n] = []digest.Digest{d}
		}
	}
	unanswered = len(byNode)
	svc.AskForHoldings(ctx, byNode, func(_ ring.Node, held []digest.Digest) bool {
		unanswered--
		isHeld = len(held) > 0
		return isHeld
	})
	return isHeld, unanswered
}

// AskForHoldings asks each node which of its listed blobs it holds, and passes the answers to
// onAnswer in the caller's goroutine. It returns when onAnswer returns true, all nodes have answered
// or failed, link.SilenceTimeout has passed, or ctx has ended.
//
// Requests that are under way then finish in the background, because cancelling one would close a
// connection that the next push needs.
func (svc *Service) AskForHoldings(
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
		slots := make(chan struct{}, maxHoldingsRequests)
		for n, ds := range byNode {
			select {
			case slots <- struct{}{}:
			case <-waiting.Done():
				return
			}
			asking.Go(func() {
				defer func() { <-slots }()
				if held, err := svc.HeldBy(ctx, n.ID, ds); err == nil {
					svc.silentZones.Remove(n.Zone)
					answers <- answer{n, held}
				}
			})
		}
	}
	if len(byNode) == 0 || !svc.self.Tasks.Start(ctx, askAll) {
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

// HeldBy returns those of ds that a member, which may be this node, holds durably. With an error,
// the result may be partial.
func (svc *Service) HeldBy(ctx context.Context, node string, ds []digest.Digest) ([]digest.Digest, error) {
	var held []digest.Digest
	for part := range slices.Chunk(ds, peers.MaxHoldingsDigests) {
		yes, err := svc.holdingsOfNode(ctx, node, part)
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
func (svc *Service) holdingsOfNode(ctx context.Context, node string, ds []digest.Digest) ([]bool, error) {
	if node != svc.self.ID {
		ctx, release := svc.peers.ChooseConnection(ctx, node, 0)
		defer release()
		return svc.peers.RequestHoldings(ctx, node, ds)
	}
	held := make([]bool, len(ds))
	for i, d := range ds {
		held[i] = svc.local.Has(d)
	}
	return held, ctx.Err()
}
