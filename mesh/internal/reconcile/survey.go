package reconcile

import (
	"context"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// findOwners places each blob in batch as if all members had room. For a blob that this node does not own, it
// also stats the local copy, because the copy's size and age matter.
func (p *pass) findOwners(batch []blobState) error {
	ds := make([]digest.Digest, len(batch))
	for i, v := range batch {
		ds[i] = v.digest
	}
	pinnedCopies, err := p.lookupPinnedCopies(ds)
	if err != nil {
		return err
	}
	for i := range batch {
		v := &batch[i]
		v.pinnedCopies = pinnedCopies[i]
		p.placeBlob(v)
		v.isReporter = p.isReporterFor(v)
		if !v.isOwner {
			p.statCopy(v)
		}
	}
	return nil
}

// placeBlob sets the placement of v from the answers so far, and all that follows from it.
func (p *pass) placeBlob(v *blobState) {
	v.placement = p.Place(p.ring, v.digest, p.copyStates(v))
	keepers := p.listOtherKeepers(v)
	v.owners = append(slices.Clip(v.placement.Homes), keepers...)
	isHome := peers.ContainsNode(v.placement.Homes, p.self.ID) || peers.ContainsNode(v.placement.Refusing, p.self.ID)
	v.isOwnedOnlyForPin = !isHome && peers.ContainsNode(keepers, p.self.ID)
	v.isOwner = isHome || v.isOwnedOnlyForPin
	v.isNeededHere = isHome
	if v.held && !isHome {
		self, _ := p.ring.Node(p.self.ID)
		v.isNeededHere = v.placement.NeedsCopyOn(self)
	}
}

// listOtherKeepers returns the nodes that must keep v for this zone's pins, and are not among its homes.
func (p *pass) listOtherKeepers(v *blobState) []ring.Node {
	if v.pinnedCopies == 0 {
		return nil
	}
	homes := v.placement.Homes
	localHomes := slices.DeleteFunc(slices.Clone(homes), func(n ring.Node) bool { return n.Zone != p.self.Zone })
	return slices.DeleteFunc(p.ring.Keepers(v.digest, p.self.Zone, v.pinnedCopies), func(n ring.Node) bool {
		hasLocalStandIn := peers.ContainsNode(v.placement.Refusing, n.ID) && len(localHomes) >= v.pinnedCopies
		return hasLocalStandIn || peers.ContainsNode(homes, n.ID)
	})
}

// copyStates returns what the pass knows of each node's copy of v.
func (p *pass) copyStates(v *blobState) func(ring.Node) ring.CopyState {
	return func(n ring.Node) ring.CopyState {
		switch {
		case slices.Contains(v.holders, n.ID), v.held && n.ID == p.self.ID:
			return ring.CopyHeld
		case slices.Contains(v.refusers, n.ID):
			return ring.CopyRefused
		}
		return ring.CopyMissing
	}
}

// recordAnswer notes the state of a member's copy of v, and recomputes its placement after a refusal.
func (p *pass) recordAnswer(v *blobState, node string, state ring.CopyState) {
	switch {
	case node == p.self.ID:
		v.held = state == ring.CopyHeld
	case state == ring.CopyHeld:
		v.holders = append(v.holders, node)
	default:
		v.nonHolders = append(v.nonHolders, node)
	}
	if state == ring.CopyRefused {
		v.refusers = append(v.refusers, node)
		v.hasNewOwners = true
		p.placeBlob(v)
	}
}

// noteOwnRefusals records which of the blobs that this node should hold do not fit on its disk.
func (p *pass) noteOwnRefusals(batch []blobState) {
	room := sync.OnceValue(p.measureRoom)
	for i := range batch {
		if v := &batch[i]; v.isOwner && !v.held && max(v.size, 0) > room() {
			p.recordAnswer(v, p.self.ID, ring.CopyRefused)
		}
	}
}

// isDispensable reports whether the mesh can do without this node's copy of v. Both eviction and a drain wait for that.
func (p *pass) isDispensable(v *blobState) bool {
	if v.reliesOnBucket() && !v.isConfirmedInBucket {
		return false
	}
	return p.isConfirmedByOwners(v)
}

// isConfirmedByOwners is isDispensable without the question to the bucket.
func (p *pass) isConfirmedByOwners(v *blobState) bool {
	copies, _ := p.countCopies(v, v.owners)
	hasOtherCopy := copies > 0 || v.reliesOnBucket()
	return hasOtherCopy && copies == len(v.owners) && !v.isOwner && !v.isNeededHere
}

// askOwners asks the live owners about the blobs in batch for which include returns true, and then the nodes that
// stand in for those without room, until the placements no longer change.
func (p *pass) askOwners(ctx context.Context, batch []blobState, include func(*blobState) bool, membership string) {
	isFirstRound := true
	for isFirstRound || slices.ContainsFunc(batch, func(v blobState) bool { return v.hasNewOwners }) {
		p.findHolders(ctx, batch, func(v *blobState) bool {
			isDue := isFirstRound || v.hasNewOwners
			v.hasNewOwners = false
			return isDue && include(v)
		}, liveOwners, membership)
		isFirstRound = false
	}
}

// liveOwners returns the owners of v that are not down. The result may alias v.owners.
func liveOwners(v *blobState) []ring.Node {
	isDown := func(n ring.Node) bool { return n.Down }
	if !slices.ContainsFunc(v.owners, isDown) {
		return v.owners
	}
	return slices.DeleteFunc(slices.Clone(v.owners), isDown)
}

// maxFailedRequests is the number of consecutive unanswered requests after which a pass stops asking
// a member. Each one delays the pass by seconds.
const maxFailedRequests = 3

// findHolders finds out which nodes hold the blobs in batch for which include returns true. nodesToAsk
// returns the nodes to ask about a blob, and each node gets a single request for all its blobs. A node that
// does not answer counts as neither holder nor non-holder.
func (p *pass) findHolders(
	ctx context.Context, batch []blobState, include func(*blobState) bool, nodesToAsk func(*blobState) []ring.Node, membership string,
) {
	byNode := map[string][]*blobState{}
	for i := range batch {
		if v := &batch[i]; include(v) {
			for _, n := range nodesToAsk(v) {
				hasAnswered := slices.Contains(v.holders, n.ID) || slices.Contains(v.nonHolders, n.ID)
				if n.ID != p.self.ID && !hasAnswered && p.failedRequests[n.ID] < maxFailedRequests {
					byNode[n.ID] = append(byNode[n.ID], v)
				}
			}
		}
	}
	p.queryHoldings(ctx, byNode, membership)
}

// queryHoldings asks each node in byNode about the blobs listed for it, and records the answers.
func (p *pass) queryHoldings(ctx context.Context, byNode map[string][]*blobState, membership string) {
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(peers.MaxConcurrentRequests)
	for node, blobs := range byNode {
		ds := make([]digest.Digest, len(blobs))
		for i, v := range blobs {
			ds[i] = v.digest
		}
		asking.Go(func() error {
			states, err := p.FetchCopyStates(ctx, node, ds, membership)
			mu.Lock()
			defer mu.Unlock()
			p.failedRequests[node]++
			if err != nil {
				p.self.Log.Debug("a member does not say what it holds", "node", node, "error", err)
				return nil
			}
			p.failedRequests[node] = 0
			for i, state := range states {
				p.recordAnswer(blobs[i], node, state)
			}
			return nil
		})
	}
	_ = asking.Wait() // the goroutines return no errors
}

// ListShort asks the members now, and returns those of ds that are referenced and lack a copy. ds must fit into one
// holdings request.
func (rc *Reconciler) ListShort(ctx context.Context, ds []digest.Digest) (short []digest.Digest, _ error) {
	p, err := rc.newUnsyncedPass()
	if err != nil {
		return nil, err
	}
	batch := make([]blobState, len(ds))
	own := make([]*blobState, len(ds))
	for i, d := range ds {
		batch[i].digest = d
		own[i] = &batch[i]
		p.placeBlob(own[i])
	}
	p.queryHoldings(ctx, map[string][]*blobState{rc.self.ID: own}, "")
	p.askOwners(ctx, batch, func(*blobState) bool { return true }, "")
	p.findHolders(ctx, batch, p.isAwaitedByHome, p.formerOwners, "")
	named, err := rc.names.Referenced(ds)
	if err != nil {
		return nil, err
	}
	for i, v := range own {
		if named[i] && p.isShort(v) {
			short = append(short, v.digest)
		}
	}
	return short, context.Cause(ctx)
}
