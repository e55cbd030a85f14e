package reconcile

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
)

// A pass repairs in three phases, so that a node that lacks most blobs starts at once, and needs no
// more scans than one that lacks a few:
//
//  1. While a scan of several batches runs, it works on the most urgent repairs found so far.
//  2. After the scan, it takes the queued repairs rank by rank.
//  3. If the queue had no room for all repairs of a rank, the scan resumes behind the last one, and
//     these are repaired as they are found. While every repair fails, a pass tries only one more
//     queue's worth, and the next pass continues behind these.

// errRepairTimeUp cancels a pass's repairs after Patience.Repair, or when the pass ends early.
var errRepairTimeUp = errors.New("the next pass goes on")

// repairCursors holds, by rank, the digest at which the last resumed scan stopped, or "" if it reached
// the end.
type repairCursors [rankNoCopy + 1]digest.Digest

// repairWorkers runs the repairs of one pass.
type repairWorkers struct {
	ctx    context.Context
	cancel func() // ends the running repairs with errRepairTimeUp
	window *copyWindow
	early  errgroup.Group // at most one goroutine, which starts the repairs of the first phase

	// isScanOver ends the first phase. It is set while report.mu is held. Until then the scan owns
	// the pass's figures, and repairs count in earlyFigures.
	isScanOver   atomic.Bool
	earlyFigures Health // guarded by report.mu
}

// open binds the workers to ctx. The returned function cancels them and waits for them.
func (w *repairWorkers) open(ctx context.Context, window *copyWindow) (closeWorkers func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	w.ctx = ctx
	w.cancel = func() { cancel(errRepairTimeUp) }
	w.window = window
	w.early.SetLimit(1)
	return func() {
		w.cancel()
		w.wait()
	}
}

func (w *repairWorkers) wait() {
	_ = w.early.Wait() // it fails only with ctx
	w.window.wait()
}

// admitRepair waits until the window has room for r, and starts it. It fails only if the workers are cancelled.
func (p *pass) admitRepair(r repairTask) error {
	p.updateRepairFigures(func(*Health) { p.addIncoming(r) })
	size := r.size
	if len(r.targets) > 0 || r.copies == 0 {
		size = 0 // the queue of a link limits what is sent, and a blob without a copy costs a search of the mesh
	}
	ctx := p.workers.ctx
	return p.workers.window.start(ctx, size, func() bool { return p.repairBlob(ctx, r) })
}

// startEarlyRepairs starts queued repairs while the scan is still running. It leaves blobs
// without a known copy for later, when all others are safe. It starts no repair while the disk is full,
// because a pass tries each repair only once and the rest of the scan may free space by deleting garbage.
func (p *pass) startEarlyRepairs() {
	if !p.repairs.hasAny() {
		return
	}
	p.workers.early.TryGo(func() error {
		for !p.workers.isScanOver.Load() && p.local.Full() == nil {
			r, ok := p.repairs.pop(rankNoCopy - 1)
			if !ok {
				break
			}
			if err := p.admitRepair(r); err != nil {
				return err
			}
		}
		return nil
	})
}

// runRepairs makes the missing copies, for at most Patience.Repair. The limit lets the next pass see
// the current state of the mesh, and free disk space if needed. Running downloads continue between
// passes.
func (p *pass) runRepairs(ctx context.Context) (err error) {
	isComplete := p.initRepairProgress()
	defer p.report.setRepairingPass(nil)
	defer time.AfterFunc(p.self.Timeouts.Repair, p.workers.cancel).Stop()
	for rank := 0; rank <= rankNoCopy && err == nil; rank++ {
		err = p.startRepairsOfRank(ctx, rank)
	}
	p.workers.wait()
	p.updateHealth(func(*Health) { p.incoming = nil }) // a download that goes on belongs to the next pass
	if errors.Is(err, errRepairTimeUp) {
		p.Wake()
		return nil
	}
	if !isComplete && p.health.Repaired > 0 {
		p.Wake() // a resumed scan skips a blob whose rank has changed
	}
	return err
}

// initRepairProgress marks the scan as over, adds the results of the repairs made during it to the pass's
// health figures, and sets the baseline for the time estimates. It reports whether all repairs fitted in the
// queue.
func (p *pass) initRepairProgress() (isComplete bool) {
	queued, isComplete := p.repairs.all()
	p.updateHealth(func(h *Health) {
		p.workers.isScanOver.Store(true)
		early := &p.workers.earlyFigures
		h.Repaired, h.Failed, h.Unkept = early.Repaired, early.Failed, h.Unkept+early.Unkept
		h.BytesToMove, h.ShortBytes = h.BytesToMove+early.BytesToMove, h.ShortBytes+early.ShortBytes
		for _, r := range queued {
			p.addIncoming(r)
		}
		if isComplete {
			p.failures.retainOnly(p.incoming)
		}
		arrived, _ := p.receivedRepairBytes()
		p.repairStart = time.Now()
		p.initialBytesToMove = h.BytesToMove - arrived
	})
	p.report.setRepairingPass(p)
	return isComplete
}

// addIncoming records r if it copies a blob to this node. The caller holds report.mu.
func (p *pass) addIncoming(r repairTask) {
	if p.incoming == nil {
		p.incoming = map[digest.Digest]repairTask{}
	}
	if len(r.targets) == 0 {
		p.incoming[r.digest] = r
	}
}

// updateRepairFigures calls change under report.mu with the health figures that currently count repairs:
// workers.earlyFigures during the scan, and the pass's own figures afterwards.
func (p *pass) updateRepairFigures(change func(h *Health)) {
	r := &p.report
	r.mu.Lock()
	defer r.mu.Unlock()
	if p.workers.isScanOver.Load() {
		change(&p.health) // Health reads it, and the end of the repairs publishes it
	} else {
		change(&p.workers.earlyFigures)
	}
}

// startRepairsOfRank starts the queued repairs of one urgency rank, and then rescans for any that did not fit
// in the queue.
func (p *pass) startRepairsOfRank(ctx context.Context, rank int) error {
	for r, ok := p.repairs.pop(rank); ok; r, ok = p.repairs.pop(rank) {
		if err := p.startRepair(ctx, r); err != nil {
			return err
		}
	}
	after, isTruncated := p.repairs.resumePoint(rank)
	if !isTruncated {
		return nil
	}
	if p.areAllRepairsFailing() {
		after = max(after, p.repairCursors[rank])
	}
	return p.rescanAndStartRepairs(ctx, rank, after)
}

// areAllRepairsFailing reports whether repairs of this pass have failed, and none has succeeded.
func (p *pass) areAllRepairsFailing() (isFailing bool) {
	p.updateRepairFigures(func(h *Health) { isFailing = h.Repaired == 0 && h.Failed > 0 })
	return isFailing
}

// rescanAndStartRepairs rescans the blobs whose digests sort after the given one, and starts their repairs of
// the given rank. A blob that has gained copies meanwhile has a less urgent rank. It is repaired too, unless
// repairs of that rank are still pending.
func (p *pass) rescanAndStartRepairs(ctx context.Context, rank int, after digest.Digest) error {
	started := 0
	for batch, err := range p.blobBatches(ctx, after) {
		if err == nil {
			err = p.surveyBatch(ctx, batch)
		}
		if err != nil {
			return err
		}
		for i := range batch {
			for _, r := range p.planRepairs(&batch[i], decideAction(p.gatherFacts(&batch[i]))) {
				if r.urgencyRank() < rank || (r.urgencyRank() > rank && p.repairs.hasPending(r.urgencyRank())) || p.isAlreadyFetched(r) {
					continue
				}
				if err := p.startRepair(ctx, r); err != nil {
					return err
				}
				started++
			}
			p.repairCursors[rank] = batch[i].digest
			if started >= p.repairs.limit && p.areAllRepairsFailing() {
				return nil
			}
		}
	}
	p.repairCursors[rank] = ""
	return nil
}

// isAlreadyFetched reports whether r would download a blob that is already stored here or covered by an
// earlier repair. This can happen because a blob whose rank changes during a pass is visited twice.
func (p *pass) isAlreadyFetched(r repairTask) (isIncoming bool) {
	if len(r.targets) > 0 || r.lost {
		return false
	}
	p.updateRepairFigures(func(*Health) { _, isIncoming = p.incoming[r.digest] })
	return isIncoming || p.local.Has(r.digest) // in this order, because a finished repair leaves incoming
}

// startRepair is admitRepair after the scan. It returns an error if the pass must end.
func (p *pass) startRepair(ctx context.Context, r repairTask) error {
	if p.refreshRing() {
		return errMembershipChanged
	}
	if err := p.admitRepair(r); err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return errRepairTimeUp
}
