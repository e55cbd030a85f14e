package reconcile

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// repairTask is a blob that lacks a copy, either on this node or on some owners.
type repairTask struct {
	digest  digest.Digest
	size    int64
	copies  int        // number of known copies, including this node's
	targets []string   // owners to send a copy to; empty if this node needs the copy
	lost    bool       // the metadata records the blob as lost
	cause   link.Cause // cause under which cross-zone bytes are counted
	forPin  bool       // this node needs the copy because its zone pins the blob

	isUnreferenced bool // nothing references the blob yet, but a push may be about to

	// These are set if this node needs the copy.
	holders, refusers []string // as in blobState
	hasStandIn        bool     // this node seems to have no room, and the blob has all its copies without it
}

// bytesToMove returns how many bytes the repair transfers. It returns 0 if the size is unknown, no
// copy exists, or a stand-in has the copy.
func (r repairTask) bytesToMove() int64 {
	if r.copies == 0 || r.hasStandIn {
		return 0
	}
	return max(r.size, 0) * int64(max(1, len(r.targets)))
}

// planRepairs returns the repairs that v needs, given the action that was decided for it.
func (p *pass) planRepairs(v *blobState, action reconcileAction) (tasks []repairTask) {
	switch action {
	case actionFetch:
		tasks = append(tasks, repairTask{
			digest: v.digest, size: v.size, copies: p.countSources(v), lost: v.lost,
			cause: p.repairCause(v), forPin: v.isOwnedOnlyForPin, holders: v.holders, refusers: v.refusers,
			hasStandIn: !peers.ContainsNode(v.owners, p.self.ID) && v.placement.IsComplete(p.copyStates(v)),
		})
	case actionSend:
		to := v.ownersWithoutCopy()
		if v.refState.isMirrorOnly() {
			to = to[:1]
		} else if v.refState == refWanted {
			to = p.listLackingStandIns(v)
		}
		tasks = append(tasks, repairTask{
			digest: v.digest, size: v.size, copies: 1 + len(v.holders), targets: to,
			cause: p.repairCause(v), isUnreferenced: v.refState == refNone,
		})
	}
	if v.held && v.lost { // the blob is here, so the record that it is lost must be cleared
		tasks = append(tasks, repairTask{digest: v.digest, copies: 1 + len(v.holders), lost: true})
	}
	return tasks
}

// shouldAskFormerOwners reports whether the pass needs to know if v's former owners still hold it,
// to tell repair from rebalancing. That matters if this node counts v, or will fetch it in a mesh with
// several zones.
func (p *pass) shouldAskFormerOwners(v *blobState) bool {
	if v.refState != refWanted {
		return false
	}
	if v.isReporter && p.isAwaitedByHome(v) {
		return true
	}
	willFetch := v.isOwner && !v.held && len(v.holders) > 0
	return willFetch && countZones(p.ring.Nodes()) > 1
}

func (p *pass) isAwaitedByHome(v *blobState) bool {
	return len(v.placement.ListAwaited(p.copyStates(v))) > 0
}

// formerOwners returns the live nodes from which v may be moving.
func (p *pass) formerOwners(v *blobState) []ring.Node {
	return p.ring.FormerHomes(v.digest, v.placement.ListAwaited(p.copyStates(v)))
}

// repairCause returns CauseRepair if v has too few copies anywhere in the mesh, lacks a copy in a
// second zone, or is missing for a pin. Otherwise it returns CauseRebalance.
func (p *pass) repairCause(v *blobState) link.Cause {
	holders := slices.DeleteFunc(p.ring.Nodes(), func(n ring.Node) bool {
		return n.Leaves || (!slices.Contains(v.holders, n.ID) && !(v.held && n.ID == p.self.ID))
	})
	pinned := !v.held && v.isOwnedOnlyForPin
	if pinned || len(holders) < len(v.placement.Homes) || countZones(holders) < min(2, countZones(v.owners)) {
		return link.CauseRepair
	}
	return link.CauseRebalance
}

// repairBlob makes the missing copies of one blob and updates the health figures. It skips a blob
// that has lost its references since the scan.
func (p *pass) repairBlob(ctx context.Context, r repairTask) (isRepaired bool) {
	if ctx.Err() != nil {
		return false
	}
	named, err := p.names.Referenced([]digest.Digest{r.digest})
	if err != nil || (!named[0] && !r.isUnreferenced) {
		p.updateRepairFigures(func(*Health) { delete(p.incoming, r.digest) })
		return false
	}
	if len(r.targets) > 0 {
		err = p.sendMissingCopies(ctx, r)
	} else {
		err = p.fetchMissingCopy(ctx, r)
	}
	if err != nil && context.Cause(ctx) == errRepairTimeUp {
		p.Wake()
		return false
	}
	if len(r.targets) == 0 {
		p.failures.recordResult(r.digest, r.size, err)
	}
	isRefused := errors.Is(err, oci.ErrDiskFull)
	if isRefused && r.copies > 0 && !r.forPin && !r.hasStandIn && p.fillStandIns(ctx, r) {
		err = nil
	}
	p.updateRepairFigures(func(h *Health) {
		if (err == nil && !isRefused) || len(p.incoming) > maxQueuedRepairs { // an early failure stays, so that its reason is retained
			delete(p.incoming, r.digest)
		}
		if !r.forPin {
			h.ShortBytes -= r.bytesToMove()
		}
		if err != nil {
			h.Failed++
			return
		}
		h.Repaired++
		h.BytesToMove -= r.bytesToMove()
		if r.forPin {
			h.Unkept--
		}
	})
	if isRefused && r.hasStandIn {
		return false
	}
	if err != nil {
		p.self.Stats.Update(func(s *peers.Stats) { s.RepairFailed++ })
		p.self.Log.Debug("copies of a blob are still missing", "digest", r.digest, "error", err)
		return false
	}
	p.self.Stats.Update(func(s *peers.Stats) { s.Repaired++ })
	return true
}

// sendMissingCopies sends the local copy to the owners that lack one, crossing each link only once.
func (p *pass) sendMissingCopies(ctx context.Context, r repairTask) error {
	var to []ring.Node
	for _, id := range r.targets {
		if n, known := p.self.Members.Ring().Node(id); known {
			to = append(to, n)
		}
	}
	if made := p.copier.Send(ctx, r.digest, to, r.cause); made < len(r.targets) {
		return oci.ErrUnavailable.Because("only %d of %d missing copies were written", made, len(r.targets))
	}
	return nil
}

// fetchMissingCopy downloads a blob to this node, and clears the record that it is lost. If no copy
// was known and the search proves that none exists, it records the blob as lost.
func (p *pass) fetchMissingCopy(ctx context.Context, r repairTask) error {
	if r.hasStandIn && r.size > p.estimateRoom(p.evictableBytes.Load()) {
		return oci.ErrDiskFull // an attempt in every pass would cost a request for each such blob
	}
	err := p.downloadUnlessHeld(ctx, "", r.digest, r.cause)
	if errors.Is(err, oci.ErrBlobUnknown) && r.copies == 0 {
		err = errors.Join(err, p.recordLost(ctx, r.digest))
	}
	if err != nil {
		return err
	}
	if r.lost {
		p.self.Log.Info("a lost blob is found", "digest", r.digest)
		return p.names.Found(ctx, r.digest)
	}
	return nil
}

// downloadUnlessHeld stores a copy of d on this node, unless it has one or is full.
func (rc *Reconciler) downloadUnlessHeld(ctx context.Context, repo string, d digest.Digest, cause link.Cause) error {
	if rc.local.Has(d) {
		return nil
	}
	if err := rc.local.Full(); err != nil {
		return err
	}
	return rc.copier.Download(ctx, repo, d, cause)
}

// recordLost records d as lost after every member denied having it. It does nothing unless the
// metadata was current, no member is down, and the membership is unchanged. The metadata ignores the
// record if d was pushed since the pass began.
func (p *pass) recordLost(ctx context.Context, d digest.Digest) error {
	r := p.self.Members.Ring()
	down := slices.ContainsFunc(r.Nodes(), func(n ring.Node) bool { return n.Down })
	if !p.synced || down || r.Fingerprint() != p.membership {
		return nil
	}
	p.self.Log.Error("no member holds a blob that the metadata names", "digest", d)
	return p.names.Lost(ctx, d, p.logTime)
}
