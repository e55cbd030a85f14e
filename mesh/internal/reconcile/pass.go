package reconcile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// errMembershipChanged ends a pass early. Ownership has changed since the pass began, so its pending
// decisions may be wrong.
var errMembershipChanged = errors.New("the membership changed")

// pass is the state of one call of Reconcile.
type pass struct {
	*Reconciler
	ring       *ring.Ring // as of the last refreshRing; the pass ends if its fingerprint changes
	membership string     // fingerprint of the ring at the start of the pass
	ownsBlobs  bool       // this node has a weight, and so owns blobs

	startedAt time.Time // by the clock of the times of use
	cutoff    time.Time // an unreferenced blob that was last used before this is garbage
	synced    bool      // the metadata was confirmed current at the start of the pass
	logTime   time.Time // the log's time at that confirmation
	mayDelete bool      // the pass may delete copies

	unapplied map[digest.Digest]bool // blobs that an eviction without a leader must keep; see UnappliedLog

	repairs        repairQueue
	workers        repairWorkers
	surplus        shortlist[blobState] // evictable copies, in the order of compareForEviction
	lackingOwners  map[string]bool      // owners that lack a blob that this node holds
	failedRequests map[string]int       // consecutive unanswered requests, by member

	hasIncompleteSearch bool // isSearchIncomplete was true for some blob

	health             Health                       // the figures so far; guarded by report.mu while repairs run
	repairStart        time.Time                    // when the repairs started
	initialBytesToMove int64                        // bytes missing at repairStart
	incoming           map[digest.Digest]repairTask // queued and running repairs that copy a blob to this node; guarded by report.mu
}

// RunPass collects garbage, evicts surplus copies and makes missing ones, once. Passes run one at a time.
func (rc *Reconciler) RunPass(ctx context.Context) error {
	select {
	case rc.passSlot <- struct{}{}:
		defer func() { <-rc.passSlot }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	rc.self.Stats.Update(func(s *peers.Stats) { s.Passes++ })
	p, err := rc.newPass(ctx)
	if err != nil {
		return fmt.Errorf("reconcile: %w", err)
	}
	return p.run(ctx)
}

// run carries out one reconciliation pass: it scans the blobs, retries incomplete searches, nudges owners
// that lack copies, evicts surplus copies, and runs the repairs. If the membership changes, it ends early and
// requests a new pass.
func (p *pass) run(ctx context.Context) error {
	defer p.workers.open(ctx, p.newCopyWindow())()
	p.missingPins.beginPass()
	steps := []func(context.Context) error{p.scanBlobs, p.retryIncompleteSearch, p.nudgeLackingOwners, p.evictSurplus, p.runRepairs}
	for _, step := range steps {
		if err := step(ctx); errors.Is(err, errMembershipChanged) {
			p.self.Log.Info("the membership changed under a pass, which ends early")
			p.Wake()
			return nil
		} else if err != nil {
			return fmt.Errorf("reconcile: %w", err)
		}
	}
	return nil
}

// newPass first takes the garbage cutoff and then confirms that the metadata is current. In this
// order, every reference made before the cutoff is visible here. If the confirmation fails, the pass
// deletes nothing and records nothing as lost, but still repairs.
//
// The cutoff is one grace period before both this node's clock and the log's time. Suppose the pass
// deletes a push's blob because it does not see the reference. That reference then comes more than a
// grace period after the bytes, in log time too, so the metadata refuses it. This holds whichever
// node's clock jumps, unless this node's clock was behind log time by half the grace period or more
// when the bytes arrived.
//
// Log time that a wrong clock has put ahead stands still, and the metadata refuses no late reference
// meanwhile. Blobs that are used in that period carry at least that time, and so stay until it has passed.
func (rc *Reconciler) newPass(ctx context.Context) (*pass, error) {
	p, err := rc.newUnsyncedPass()
	if err != nil {
		return nil, err
	}
	p.logTime, err = rc.names.Sync(ctx)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		rc.self.Log.Info("nothing is removed in this pass: the latest metadata could not be confirmed with the leader", "error", err)
	}
	p.synced = err == nil
	if old := p.logTime.Add(-rc.grace); old.Before(p.cutoff) {
		p.cutoff = old
	}
	p.health.Synced = p.synced
	// Nothing is deleted soon after startup: a power cut may have lost recent marks of use.
	p.mayDelete = p.synced && time.Since(rc.started) >= rc.settleDelay
	return p, nil
}

// newUnsyncedPass returns a pass for the current membership that may not delete anything yet.
func (rc *Reconciler) newUnsyncedPass() (*pass, error) {
	r := rc.self.Members.Ring()
	if len(r.Nodes()) == 0 || rc.names == nil {
		return nil, oci.ErrUnavailable.Because("the members of the mesh are not known yet")
	}
	self, _ := r.Node(rc.self.ID)
	p := &pass{
		Reconciler: rc, ring: r, membership: r.Fingerprint(), ownsBlobs: self.Weight > 0, startedAt: rc.local.Now(),
		cutoff: time.Now().Add(-rc.grace), lackingOwners: map[string]bool{}, failedRequests: map[string]int{},
		repairs: repairQueue{limit: maxQueuedRepairs},
		surplus: shortlist[blobState]{limit: maxShortlistLen, compare: compareForEviction},
	}
	p.health.Membership, p.health.Owns, p.health.Leaves = p.membership, p.ownsBlobs, self.Leaves
	return p, nil
}

// refreshRing reloads the ring, and reports whether the membership has changed since the pass began.
func (p *pass) refreshRing() bool {
	p.ring = p.self.Members.Ring()
	return p.ring.Fingerprint() != p.membership
}

// scanBlobs decides what to do with each blob. It deletes garbage at once, and queues repairs and
// evictions.
func (p *pass) scanBlobs(ctx context.Context) error {
	for batch, err := range p.blobBatches(ctx, "") {
		if err == nil {
			err = p.surveyBatch(ctx, batch)
		}
		if err != nil {
			return err
		}
		for i := range batch {
			p.resetFutureUseTime(&batch[i])
			p.addToHealth(&batch[i])
			p.dropGarbageOrQueueRepairs(&batch[i])
			p.hasIncompleteSearch = p.hasIncompleteSearch || p.isSearchIncomplete(&batch[i])
		}
		if err := p.queueSurplus(batch); err != nil {
			return err
		}
		if len(batch) == peers.MaxHoldingsDigests {
			p.startEarlyRepairs()
		}
	}
	heldBytes, err := p.local.StoredBytes(ctx) // the scan has not seen all sizes
	if err != nil {
		return err
	}
	p.health.HeldBytes = heldBytes
	p.updateHealth(func(h *Health) { h.At = time.Now() })
	p.evictableBytes.Store(p.health.CacheBytes)
	p.missingPins.finishPass()
	return nil
}

// surveyBatch collects what the decisions about the blobs in batch depend on: their reference states, owners,
// sizes and holders. It returns errMembershipChanged if the membership has changed during the pass.
func (p *pass) surveyBatch(ctx context.Context, batch []blobState) error {
	if err := p.resolveRefStates(batch); err != nil {
		return err
	}
	if p.refreshRing() {
		return errMembershipChanged
	}
	if err := p.findOwners(batch); err != nil {
		return err
	}
	if err := p.fillSizesOfMissingBlobs(batch); err != nil {
		return err
	}
	p.noteOwnRefusals(batch)
	p.askOwners(ctx, batch, p.shouldAskOwners, p.membershipIfDraining())
	p.askOwners(ctx, batch, p.mayBeStandIn, "")
	p.findHolders(ctx, batch, p.shouldAskAllMembers, p.unaskedNodes, "")
	p.findHolders(ctx, batch, p.shouldAskFormerOwners, p.formerOwners, "")
	if p.health.Leaves {
		p.confirmInBucket(ctx, batch)
	}
	return context.Cause(ctx)
}

// resolveRefStates sets the refState of each blob in batch that is stored here although no link
// requires a copy. A manifest may still reference such a blob, for example a mirrored one.
func (p *pass) resolveRefStates(batch []blobState) error {
	var ds []digest.Digest
	var indexes []int // index in batch of each element of ds
	for i, v := range batch {
		if v.refState == refNone {
			ds = append(ds, v.digest)
			indexes = append(indexes, i)
		}
	}
	if len(ds) == 0 {
		return nil
	}
	named, err := p.names.Referenced(ds)
	if err != nil {
		return err
	}
	states, err := p.classifyReferences(ds, named)
	if err != nil {
		return err
	}
	for i, at := range indexes {
		batch[at].refState = states[i]
		batch[at].recentlyPushed = states[i].isMirrorOnly() && p.recentPushes.has(ds[i])
	}
	return nil
}

// classifyReferences returns the refState of each blob in ds. No blob in ds may be in state refWanted.
// named[i] says whether the metadata references ds[i] at all.
func (rc *Reconciler) classifyReferences(ds []digest.Digest, named []bool) ([]refState, error) {
	all := make([]refState, len(ds))
	var lookup []digest.Digest
	var indexes []int // index in ds of each element of lookup
	for i, d := range ds {
		switch {
		case named[i]:
			all[i] = refReferenced
			lookup = append(lookup, d)
			indexes = append(indexes, i)
		case rc.upstreams != nil && rc.upstreams.IsLoose(d):
			all[i] = refCached
		}
	}
	if rc.upstreams == nil || len(lookup) == 0 {
		return all, nil
	}
	onlyMirrored, refetchable, err := rc.upstreams.Mirrored(lookup)
	if err != nil {
		return nil, fmt.Errorf("what is mirrored: %w", err)
	}
	for i, at := range indexes {
		switch {
		case onlyMirrored[i] && refetchable[i]:
			all[at] = refCached
		case onlyMirrored[i]:
			all[at] = refOrphaned
		}
	}
	return all, nil
}

// isReporterFor reports whether this node is responsible for counting v in the mesh's health and for checking
// whether v is lost. The responsible node is the first live owner or, if there is none, the next live node by
// rank. v.placement must not yet reflect any refusal.
func (p *pass) isReporterFor(v *blobState) bool {
	for i, n := range v.placement.Homes {
		if i < p.ring.Replicas() && !n.Down && !v.reliesOnBucket() {
			return n.ID == p.self.ID
		}
	}
	for _, n := range p.ring.Rank(v.digest) {
		if !n.Down {
			return n.ID == p.self.ID
		}
	}
	return false
}

// dropGarbageOrQueueRepairs deletes v if it is garbage, and otherwise queues any repair that it needs.
func (p *pass) dropGarbageOrQueueRepairs(v *blobState) {
	action := decideAction(p.gatherFacts(v))
	if action == actionDrop && p.removeCopy(v, p.cutoff) {
		p.health.Dropped++
		p.self.Stats.Update(func(s *peers.Stats) { s.Dropped++; s.DroppedBytes += v.size })
	}
	for _, r := range p.planRepairs(v, action) {
		p.queueRepair(r)
	}
}

// queueRepair adds r to the repairs, and its bytes to the health figures.
func (p *pass) queueRepair(r repairTask) {
	p.repairs.push(r)
	p.health.BytesToMove += r.bytesToMove()
	if !r.forPin {
		p.health.ShortBytes += r.bytesToMove()
	}
}

// gatherFacts returns the facts about v from which decideAction chooses what the scan does with the blob.
func (p *pass) gatherFacts(v *blobState) blobFacts {
	f := blobFacts{
		held: v.held, isOwner: v.isOwner, refState: v.refState, lost: v.lost,
		sources: p.countSources(v), deniedByAll: p.isDeniedByAll(v), lackingOwners: len(v.ownersWithoutCopy()), ranksFirst: v.isReporter,
		mayDelete: p.mayDelete, pastGrace: v.lastUsed.Before(p.cutoff),
		needsHandover: p.health.Leaves && v.refState <= refOrphaned && p.needsHandover(v),
	}
	if p.health.Leaves && v.held && v.refState == refWanted {
		f.lackingStandIns = len(p.listLackingStandIns(v))
	}
	if v.held {
		f.ranksFirst = !slices.ContainsFunc(v.holders, func(id string) bool { return v.ranksBefore(id, p.self.ID) })
	}
	return f
}

// countSources returns the number of known copies of v on other members, plus the bucket's if this node must fetch v.
func (p *pass) countSources(v *blobState) int {
	if v.isOwner && !v.held && p.bucket.Has(v.digest) {
		return len(v.holders) + 1
	}
	return len(v.holders)
}

// isDeniedByAll reports whether this node owns and lacks v, every other member has said that it
// lacks v too, and no member is down.
func (p *pass) isDeniedByAll(v *blobState) bool {
	if v.held || len(v.holders) > 0 || !v.isOwner {
		return false
	}
	return !slices.ContainsFunc(p.ring.Nodes(), func(n ring.Node) bool {
		return n.Down || (n.ID != p.self.ID && !slices.Contains(v.nonHolders, n.ID))
	})
}

// removeCopy deletes the local copy of v unless it was used at or after cutoff, and reports whether
// it did.
func (p *pass) removeCopy(v *blobState, cutoff time.Time) bool {
	removed, err := p.local.Remove(v.digest, cutoff)
	if err != nil {
		p.self.Log.Warn("a copy could not be dropped", "digest", v.digest, "error", err)
	}
	if removed {
		p.health.HeldBlobs--
		p.health.HeldBytes -= v.size
	}
	return removed
}

// membershipIfDraining returns the membership fingerprint if this node is draining, and "" otherwise. The
// mesh loses a draining node's copies, so that node needs the owners to confirm their copies: an unconfirmed
// copy might be about to be deleted.
func (p *pass) membershipIfDraining() string {
	if p.health.Leaves {
		return p.membership
	}
	return ""
}

// shouldAskOwners reports whether the pass needs to know which owners hold v.
func (p *pass) shouldAskOwners(v *blobState) bool {
	switch {
	case v.refState == refNone:
		return !p.ownsBlobs && p.mayBeLinkedSoon(v)
	case v.refState.isMirrorOnly():
		return p.health.Leaves
	case v.held && (v.refState == refReferenced || !p.ownsBlobs):
		return true
	}
	return v.refState == refWanted && (v.isReporter || (v.isOwner && !v.held))
}

// shouldAskAllMembers reports whether the pass must search all members for v, because no owner holds
// it.
func (p *pass) shouldAskAllMembers(v *blobState) bool {
	if len(v.holders) > 0 {
		return false
	}
	return (v.refState == refWanted && v.isOwner && !v.held) || (v.refState == refReferenced && v.held) ||
		(v.refState.isMirrorOnly() && p.health.Leaves)
}

// unaskedNodes returns the members that have not denied holding v. It includes those that seem down,
// because gossip may be wrong.
func (p *pass) unaskedNodes(v *blobState) []ring.Node {
	return slices.DeleteFunc(p.ring.Nodes(), func(n ring.Node) bool { return slices.Contains(v.nonHolders, n.ID) })
}

// IsPushed reports whether there are no upstreams, or something other than a mirrored repository references
// d. In both cases no upstream is expected to supply d. It returns false if the metadata cannot be read.
func (rc *Reconciler) IsPushed(d digest.Digest) bool {
	if rc.upstreams == nil {
		return true
	}
	if rc.names == nil {
		return false
	}
	ds := []digest.Digest{d}
	named, err := rc.names.Referenced(ds)
	if err != nil {
		return false
	}
	states, err := rc.classifyReferences(ds, named)
	return err == nil && states[0] >= refReferenced
}
