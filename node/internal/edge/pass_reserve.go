package edge

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A download that cannot finish within the budget would use all of it, and a small fix would then wait for the next day.
// So the last part of the budget is only for the groups that fit into it. They count with their full size, because the
// size of a delta is not known beforehand. An update that does not fit gets one trial, in which a small delta can arrive.

const (
	// A trial may take a hundredth of the budget, and no trial touches the last fortieth.
	trialDivisor      = 100
	trialFloorDivisor = 40
)

// budgetReserve hands out the last part of the budget to the groups of one pass.
type budgetReserve struct {
	refusal error                   // for the groups that do not fit
	arrived map[digest.Digest]int64 // the sizes of partial downloads; read-only
	tried   map[digest.Digest]bool  // the blobs of earlier trials; read-only
	isNew   map[string]bool         // the repositories that have no base for a delta; read-only
	budget  int64                   // of the whole day or month

	mu      sync.Mutex // guards the fields below
	left    int64
	granted map[digest.Digest]bool
	trial   []oci.Descriptor // the blobs of the one group that is on trial, if any
}

func newBudgetReserve(left int64, arrived map[digest.Digest]int64, refusal error) *budgetReserve {
	return &budgetReserve{refusal: refusal, arrived: arrived, left: left, granted: map[digest.Digest]bool{}}
}

// grant reports whether all blobs fit, and then counts them. Each blob counts once.
func (r *budgetReserve) grant(blobs []oci.Descriptor) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	left := r.left
	added := map[digest.Digest]bool{}
	for _, b := range blobs {
		if r.granted[b.Digest] || added[b.Digest] {
			continue
		}
		added[b.Digest] = true
		left -= max(b.Size-r.arrived[b.Digest], 0)
		if left < 0 {
			return false
		}
	}

	r.left = left
	for d := range added {
		r.granted[d] = true
	}
	return true
}

// grantTrial reports whether blobs that do not fit may try. Those that have begun to arrive have had their chance.
func (r *budgetReserve) grantTrial(blobs []oci.Descriptor) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	left := r.left - r.budget/trialDivisor
	hasBegun := func(b oci.Descriptor) bool { return r.tried[b.Digest] || r.arrived[b.Digest] > 0 }
	if r.trial != nil || left < r.budget/trialFloorDivisor || slices.ContainsFunc(blobs, hasBegun) {
		return false
	}
	r.left = left
	r.trial = blobs
	return true
}

// listTrial returns the blobs that are on trial. r may be nil.
func (r *budgetReserve) listTrial() []oci.Descriptor {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trial
}

// checkTrial returns an error if a trial has taken its share, now that left bytes of the budget remain. r may be nil.
func (r *budgetReserve) checkTrial(left func() int64) error {
	if r.listTrial() == nil {
		return nil
	}
	r.mu.Lock()
	floor := max(r.left, r.budget/trialFloorDivisor)
	r.mu.Unlock()

	if left() < floor {
		return r.refusal
	}
	return nil
}

// stopTrial reports whether the running pass must end, because its trial has taken its share.
// The download may wait instead of failing.
func (c *copyLoop) stopTrial() bool {
	isSpent := c.cancel != nil && c.reserve.Load().checkTrial(c.budgetLeft) != nil
	return isSpent && c.finishTrial(ApplyResult{})
}

// finishTrial reports whether the pass has had a trial that is not to be repeated. The next pass then gives another group
// its turn, and continues the downloads that the end of the trial has stopped.
func (c *copyLoop) finishTrial(outcome ApplyResult) bool {
	reserve := c.reserve.Load()
	if hasReason(outcome, sitelist.ReasonError) && reserve.checkTrial(c.budgetLeft) == nil { // the link may have failed
		return false
	}
	for _, b := range reserve.listTrial() {
		c.tried[b.Digest] = true
	}
	return reserve.listTrial() != nil
}

// decideFit decides, once, whether a group fits into the reserve of the budget, and otherwise postpones its downloads.
func (p *pass) decideFit(ctx context.Context, g *group) {
	if p.reserve == nil || g.isRecalled {
		return
	}

	g.checkFit.Do(func() {
		lacked := make([][]oci.Descriptor, len(g.entries))
		var lookups errgroup.Group
		lookups.SetLimit(maxConcurrentParts)
		for i, e := range g.entries {
			lookups.Go(func() (err error) {
				lacked[i], err = p.listDownloads(ctx, e)
				return err
			})
		}
		err := lookups.Wait()

		blobs := slices.Concat(lacked...)
		isUpdate := slices.ContainsFunc(g.entries, func(e *entry) bool { return !p.reserve.isNew[e.Repo] })
		if err == nil && (p.reserve.grant(blobs) || (isUpdate && p.reserve.grantTrial(blobs))) {
			return
		}
		for _, e := range g.entries {
			e.postponedBy = cmp.Or(e.postponedBy, err, p.reserve.refusal)
		}
	})
}

// listDownloads returns the blobs of the entry's image that would cross the link now. It fetches the manifests.
func (p *pass) listDownloads(ctx context.Context, e *entry) (blobs []oci.Descriptor, _ error) {
	a := p.applier
	if e.postponedBy != nil || a.isStored(ctx, e.Image) {
		return nil, nil
	}
	if err := cmp.Or(a.checkBlocks(ctx, e.Image), p.checkMayChange(e.Repo)); err != nil {
		return nil, err
	}

	diff, err := p.copier.Diff(ctx, e.Repo, e.Digest, e.ParsePlatforms())
	if err != nil {
		return nil, err
	}
	for _, b := range slices.Concat(diff.Unlinked, diff.Foreign) {
		repos, err := a.cfg.Catalog.Linking(b.Digest, "", 1)
		if err != nil {
			return nil, err
		}
		// A blob that only other repositories link needs no download. One that this repository links has been lost.
		if len(repos) == 0 || repos[0] == e.Repo {
			blobs = append(blobs, b)
		}
	}
	return blobs, nil
}
