package mesh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Names is what a pass needs to know of the metadata, which is the authority
// on what is wanted. All but Sync answer from this node's replica.
type Names interface {
	// Sync returns once this replica holds all that was committed before the
	// call, and the log's time then, which is of late even if nothing was
	// written for long. The ring then has all members that had joined by the call.
	Sync(ctx context.Context) (time.Time, error)
	// Wanted returns up to n digests behind after ("" is the start), in order,
	// whose bytes some node must hold.
	Wanted(after digest.Digest, n int) ([]Wanted, error)
	// Referenced reports of each digest whether anything names it.
	Referenced(ds []digest.Digest) ([]bool, error)
	// Lost records that no member holds d. It comes to nothing where a push
	// named d at or after since, which is a time of the log.
	Lost(ctx context.Context, d digest.Digest, since time.Time) error
	// Found records that a member holds d again.
	Found(ctx context.Context, d digest.Digest) error
}

// Wanted is a blob whose bytes some node must hold.
type Wanted struct {
	Digest digest.Digest
	Size   int64 // -1 where the metadata does not say
	Lost   bool  // recorded as lost
}

// errMembershipChanged ends a pass: who owns what is not what it was when the pass began,
// and what it found out and has not done yet may be wrong by now.
var errMembershipChanged = errors.New("the membership changed")

// reconcilePass is one round of Reconcile.
type reconcilePass struct {
	b          *Blobs
	ring       *ring.Ring // as of the latest look; its membership is that of the start
	membership string     // fingerprint of it
	ownsBlobs  bool       // this node owns blobs under it

	cutoff    time.Time // garbage is what was not used since
	synced    bool      // the metadata was current when the pass began
	logTime   time.Time // the log's time then
	mayDelete bool      // copies may go

	repairs        shortlist[repairTask] // fewest copies first
	surplus        shortlist[blobState]  // copies that need not be here, least recently used first
	lackingOwners  map[string]bool       // members that own what they lack and this node holds
	failedRequests map[string]int        // how often in a row a member gave no answer

	health             Health                       // figures so far; guarded by b.report while repairs run
	repairStart        time.Time                    // since when they do
	initialBytesToMove int64                        // how many bytes were missing then
	incoming           map[digest.Digest]repairTask // those that copy a blob to this node
}

// Reconcile is one pass over all that is held here and all that the metadata
// needs. Garbage goes while it looks; then surplus copies go where they take
// too much space and every owner vouches for its own; then missing copies are
// made, as fast as the repair rate allows and for as long as Patience.Repair.
// What is left by then makes another pass due, and so does a membership that
// changed meanwhile.
func (b *Blobs) Reconcile(ctx context.Context) error {
	select {
	case b.passSlot <- struct{}{}:
		defer func() { <-b.passSlot }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	b.stats.update(func(s *Stats) { s.Passes++ })
	p, err := b.newPass(ctx)
	if err != nil {
		return fmt.Errorf("reconcile: %w", err)
	}
	b.missingPins.beginPass()
	for _, step := range []func(context.Context) error{p.scanBlobs, p.nudgeLackingOwners, p.evictSurplus, p.runRepairs} {
		if err := step(ctx); errors.Is(err, errMembershipChanged) {
			b.log.Info("the membership changed under a pass, which ends early")
			b.Wake()
			return nil
		} else if err != nil {
			return fmt.Errorf("reconcile: %w", err)
		}
	}
	return nil
}

// newPass takes the cutoff and then proves the metadata current, in this
// order: whatever was named before the cutoff is then visible here. Where that
// proof cannot be had nothing is dropped or given up, but repair goes on.
//
// What goes as garbage is a grace older than this node's clock and than the
// log's time. So a push whose bytes go in this pass, and whose name this pass
// does not see, is named later than a grace after its bytes came, in log time
// too: by that the metadata has it, and refuses the name. This holds whichever node's
// clock leaps, unless this one's was behind log time by half of the grace or more
// when the bytes came.
func (b *Blobs) newPass(ctx context.Context) (*reconcilePass, error) {
	r := b.members.Ring()
	if len(r.Nodes()) == 0 || b.names == nil {
		return nil, oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	self, _ := r.Node(b.id)
	p := &reconcilePass{
		b: b, ring: r, membership: r.Fingerprint(), ownsBlobs: self.Weight > 0,
		cutoff: time.Now().Add(-b.grace), lackingOwners: map[string]bool{}, failedRequests: map[string]int{},
		repairs: shortlist[repairTask]{limit: maxShortlistLen, compare: repairTask.compare},
		surplus: shortlist[blobState]{limit: maxShortlistLen, compare: func(a, b blobState) int { return a.lastUsed.Compare(b.lastUsed) }},
	}
	p.health.Membership, p.health.Owns, p.health.Leaves = p.membership, p.ownsBlobs, self.Leaves
	var err error
	p.logTime, err = b.names.Sync(ctx)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		b.log.Info("nothing is removed in this pass: the latest metadata could not be confirmed with the leader", "error", err)
	}
	p.synced = err == nil
	if old := p.logTime.Add(-b.grace); old.Before(p.cutoff) {
		p.cutoff = old
	}
	p.health.Synced = p.synced
	// Before a power cut marks of use may not have reached the disk.
	p.mayDelete = p.synced && time.Since(b.started) >= b.settleDelay
	return p, nil
}

// refreshRing looks again at the members, and reports whether the membership is
// another one.
func (p *reconcilePass) refreshRing() bool {
	p.ring = p.b.members.Ring()
	return p.ring.Fingerprint() != p.membership
}

// scanBlobs looks at every blob and decides. Garbage goes at once; the rest waits
// until all is known.
func (p *reconcilePass) scanBlobs(ctx context.Context) error {
	for batch, err := range p.b.blobBatches(ctx) {
		if err == nil {
			err = p.classifyUnwanted(batch)
		}
		if err != nil {
			return err
		}
		if p.refreshRing() {
			return errMembershipChanged
		}
		if err := p.findOwners(batch); err != nil {
			return err
		}
		p.findHolders(ctx, batch, p.shouldAskOwners, liveOwners, p.membershipIfDraining())
		p.findHolders(ctx, batch, p.shouldAskAllMembers, p.unaskedNodes, "")
		p.findHolders(ctx, batch, p.shouldAskFormerOwners, p.formerOwners, "")
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		for i := range batch {
			p.resetFutureUseTime(&batch[i])
			p.addToHealth(&batch[i])
			p.applyDecision(&batch[i])
		}
	}
	p.updateHealth(func(h *Health) { h.At = time.Now() })
	p.b.missingPins.finishPass()
	return nil
}

// resetFutureUseTime marks v used now where its last use lies ahead, which a clock that was
// wrong for a while has left: it would stay until then. This node's clock may be
// the one that is wrong now, and behind; log time tells.
func (p *reconcilePass) resetFutureUseTime(v *blobState) {
	now := time.Now().Add(p.b.grace / 24)
	if v.held && v.lastUsed.After(now) && p.synced && !p.logTime.After(now) {
		p.b.local.Touch(v.digest)
	}
}

// classifyUnwanted finds out what names the blobs that are held and not wanted.
func (p *reconcilePass) classifyUnwanted(batch []blobState) error {
	var ds []digest.Digest
	var indexes []int // where they are in batch
	for i, v := range batch {
		if v.refState == refNone {
			ds, indexes = append(ds, v.digest), append(indexes, i)
		}
	}
	if len(ds) == 0 {
		return nil
	}
	named, err := p.b.names.Referenced(ds)
	if err != nil {
		return err
	}
	namings, err := p.b.classifyReferences(ds, named)
	if err != nil {
		return err
	}
	for i, at := range indexes {
		batch[at].refState = namings[i]
		batch[at].recentlyPushed = namings[i].isMirrorOnly() && p.b.recentPushes.has(ds[i])
	}
	return nil
}

// findOwners finds out whose the blobs of batch are.
func (p *reconcilePass) findOwners(batch []blobState) error {
	ds := make([]digest.Digest, len(batch))
	for i, v := range batch {
		ds[i] = v.digest
	}
	pinned, err := p.b.lookupPins(ds)
	if err != nil {
		return err
	}
	for i := range batch {
		v := &batch[i]
		v.owners = p.ring.Owners(v.digest)
		v.ringOwners = len(v.owners)
		v.isReporter = p.isReporterFor(v)
		if pinned[i] {
			if k, ok := p.ring.Keeper(v.digest, p.b.zone); ok && !containsNode(v.owners, k.ID) {
				v.owners = append(v.owners, k)
			}
		}
		v.isOwner = containsNode(v.owners, p.b.id)
	}
	return nil
}

// isReporterFor reports whether this node counts v, whose owners are the ring's yet,
// for the whole mesh, and finds out whether it is lost: its first live owner
// does, or the next request.
func (p *reconcilePass) isReporterFor(v *blobState) bool {
	if live := liveOwners(v); len(live) > 0 {
		return live[0].ID == p.b.id
	}
	for _, n := range p.ring.Rank(v.digest) {
		if !n.Down {
			return n.ID == p.b.id
		}
	}
	return false
}

// applyDecision does what is decided about v, or notes it for later.
func (p *reconcilePass) applyDecision(v *blobState) {
	switch decideAction(p.gatherFacts(v)) {
	case actionDrop:
		if p.removeCopy(v, p.cutoff) {
			p.health.Dropped++
			p.b.stats.update(func(s *Stats) { s.Dropped++; s.DroppedBytes += v.size })
		}
	case actionFetch:
		p.queueRepair(repairTask{digest: v.digest, size: v.size, copies: len(v.holders), lost: v.lost, cause: p.repairCause(v), forPin: v.isOwnedOnlyForPin()})
	case actionSend:
		to := v.ownersWithoutCopy()
		if v.refState.isMirrorOnly() {
			to = to[:1]
		}
		p.queueRepair(repairTask{digest: v.digest, size: v.size, copies: 1 + len(v.holders), targets: to, cause: p.repairCause(v), isUnreferenced: v.refState == refNone})
	}
	if v.held && v.lost { // nothing is missing here but the record of it
		p.queueRepair(repairTask{digest: v.digest, copies: 1 + len(v.holders), lost: true})
	}
	if v.isSurplus() {
		p.surplus.add(blobState{digest: v.digest, size: v.size, lastUsed: v.lastUsed, held: true, refState: v.refState})
	}
}

func (p *reconcilePass) queueRepair(r repairTask) {
	p.repairs.add(r)
	p.health.BytesToMove += r.bytesToMove()
	if !r.forPin {
		p.health.ShortBytes += r.bytesToMove()
	}
}

func (p *reconcilePass) gatherFacts(v *blobState) blobFacts {
	f := blobFacts{
		held: v.held, isOwner: v.isOwner, refState: v.refState, lost: v.lost,
		sources: len(v.holders), deniedByAll: p.isDeniedByAll(v), lackingOwners: len(v.ownersWithoutCopy()), ranksFirst: v.isReporter,
		mayDelete: p.mayDelete, pastGrace: v.lastUsed.Before(p.cutoff),
		needsHandover: p.health.Leaves && v.refState <= refOrphaned && p.needsHandover(v),
	}
	if v.held {
		f.ranksFirst = !slices.ContainsFunc(v.holders, func(id string) bool { return v.ranksBefore(id, p.b.id) })
	}
	return f
}

// isDeniedByAll reports whether every other member said that it lacks v, and none
// seems down.
func (p *reconcilePass) isDeniedByAll(v *blobState) bool {
	if v.held || len(v.holders) > 0 || !v.isOwner {
		return false
	}
	return !slices.ContainsFunc(p.ring.Nodes(), func(n ring.Node) bool {
		return n.Down || n.ID != p.b.id && !slices.Contains(v.nonHolders, n.ID)
	})
}

// removeCopy removes the copy of v unless it was used at or after cutoff.
func (p *reconcilePass) removeCopy(v *blobState, cutoff time.Time) bool {
	removed, err := p.b.local.Remove(v.digest, cutoff)
	if err != nil {
		p.b.log.Warn("a copy could not be dropped", "digest", v.digest, "error", err)
	}
	if removed {
		p.health.HeldBlobs--
		p.health.HeldBytes -= v.size
	}
	return removed
}

// membershipIfDraining returns the membership by which a node that leaves has the owners
// vouch for their copies; "" for one that stays. Its own copies go with it, so
// what the others say they hold must not be on its way out.
func (p *reconcilePass) membershipIfDraining() string {
	if p.health.Leaves {
		return p.membership
	}
	return ""
}

// shouldAskOwners reports whether it matters what the owners of v hold.
func (p *reconcilePass) shouldAskOwners(v *blobState) bool {
	switch {
	case v.refState == refNone:
		return !p.ownsBlobs && p.mayBeLinkedSoon(v)
	case v.refState.isMirrorOnly():
		return p.health.Leaves
	case v.held && (v.refState == refReferenced || !p.ownsBlobs):
		return true
	}
	return v.refState == refWanted && (v.isReporter || v.isOwner && !v.held)
}

// shouldAskAllMembers reports whether it matters what everyone holds of v: no owner has it.
func (p *reconcilePass) shouldAskAllMembers(v *blobState) bool {
	if len(v.holders) > 0 {
		return false
	}
	return v.refState == refWanted && v.isOwner && !v.held || v.refState == refReferenced && v.held || v.refState.isMirrorOnly() && p.health.Leaves
}

func liveOwners(v *blobState) []ring.Node {
	return slices.DeleteFunc(slices.Clone(v.owners), func(n ring.Node) bool { return n.Down })
}

// unaskedNodes returns the nodes not asked about v yet, those that seem down
// included: gossip may be wrong.
func (p *reconcilePass) unaskedNodes(v *blobState) []ring.Node {
	return slices.DeleteFunc(p.ring.Nodes(), func(n ring.Node) bool { return slices.Contains(v.nonHolders, n.ID) })
}

// maxFailedRequests is how often in a row a member may give no answer before it is
// asked nothing more in a pass: each time costs the pass some seconds.
const maxFailedRequests = 3

// findHolders finds out which nodes hold the blobs of batch that matter, with one question to
// each member that is asked at all. A member that does not answer has said nothing about
// any.
func (p *reconcilePass) findHolders(ctx context.Context, batch []blobState, include func(*blobState) bool, nodesToAsk func(*blobState) []ring.Node, membership string) {
	byNode := map[string][]*blobState{}
	for i := range batch {
		if v := &batch[i]; include(v) {
			for _, n := range nodesToAsk(v) {
				if n.ID != p.b.id && p.failedRequests[n.ID] < maxFailedRequests {
					byNode[n.ID] = append(byNode[n.ID], v)
				}
			}
		}
	}
	p.queryHoldings(ctx, byNode, membership)
}

// queryHoldings asks each member about some blobs, and notes in these what it says.
func (p *reconcilePass) queryHoldings(ctx context.Context, byNode map[string][]*blobState, membership string) {
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(maxConcurrentRequests)
	for node, blobs := range byNode {
		ds := make([]digest.Digest, len(blobs))
		for i, v := range blobs {
			ds[i] = v.digest
		}
		asking.Go(func() error {
			held, err := p.b.requestHoldings(ctx, node, ds, membership)
			mu.Lock()
			defer mu.Unlock()
			if p.failedRequests[node]++; err != nil {
				p.b.log.Debug("a member does not say what it holds", "node", node, "error", err)
				return nil
			}
			p.failedRequests[node] = 0
			for i, yes := range held {
				if v := blobs[i]; yes {
					v.holders = append(v.holders, node)
				} else {
					v.nonHolders = append(v.nonHolders, node)
				}
			}
			return nil
		})
	}
	_ = asking.Wait() // always nil
}
