package fleet

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// evaluation holds the results of all pins as of one log entry.
type evaluation struct {
	// index is that of the latest entry known to give this result. It must keep up, because another node
	// may have sent a different list in between.
	index      atomic.Uint64
	pins       []*offer.Result
	directives sitelist.Directives
	superseded chan struct{} // closed when a later evaluation has another result
	// lastDeletion is the history's number for the last image that a person has deleted from a pinned repository. It is
	// part of the result, so that the waiting polls tell their sites.
	lastDeletion uint64

	mu       sync.Mutex
	contents map[string]*content // by pins and rights; see contentFor
	byHash   map[string]*content
}

func newEvaluation() *evaluation {
	return &evaluation{directives: sitelist.Directives{Hash: sitelist.NoDirectives}, superseded: make(chan struct{}), contents: map[string]*content{}, byHash: map[string]*content{}}
}

func (e *evaluation) hasSameResult(other *evaluation) bool {
	return reflect.DeepEqual(e.pins, other.pins) && e.directives.Hash == other.directives.Hash && e.lastDeletion == other.lastDeletion
}

func (e *evaluation) coversRepository(repo string) bool {
	if len(e.pins) == 0 {
		return false
	}
	name := oci.Components(repo)
	return slices.ContainsFunc(e.pins, func(p *offer.Result) bool { return p.SelectsRepository(name) })
}

// publication is the outcome of the latest attempt to evaluate the pins.
type publication struct {
	evaluation                  *evaluation // from an earlier attempt if err is set
	err                         error
	tagChanges, settingsChanges uint64        // the Centre's counters before the attempt
	replaced                    chan struct{} // closed when the next is published
}

// maxEvaluationDelay limits the pause after an evaluation, which seems to have taken hours if the process was suspended.
const maxEvaluationDelay = 15 * time.Second

// runEvaluations evaluates the pins after changes. It pauses between evaluations for three times as long as the
// last one took, so that pins on large, busy repositories cannot occupy a core.
func (c *Centre) runEvaluations(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.evaluationDue:
		}
		start := time.Now()
		if last := c.published.Load(); last.err != nil || last.tagChanges != c.tagChanges.Load() {
			c.publishEvaluation(ctx, last)
		}
		c.recordLists(c.published.Load().evaluation)
		if !backoff.Sleep(ctx, max(c.cfg.EvaluationInterval, min(3*time.Since(start), maxEvaluationDelay))) {
			return
		}
	}
}

func (c *Centre) publishEvaluation(ctx context.Context, last *publication) {
	next := &publication{evaluation: last.evaluation, replaced: make(chan struct{})}
	next.settingsChanges = c.settingsChanges.Load()
	next.tagChanges = c.tagChanges.Load()
	e, err := c.evaluatePins(ctx)
	if err == nil {
		e.lastDeletion, err = c.withdrawals.findLastDeletion(c.cfg.Catalog, e)
	}
	next.err = err
	if err != nil {
		if last.err == nil && ctx.Err() == nil {
			c.cfg.Log.Warn("could not evaluate the pins for sites; retrying", "error", err)
		}
		backoff.Wake(c.evaluationDue)
	} else if e.hasSameResult(last.evaluation) {
		last.evaluation.index.Store(e.index.Load())
	} else {
		next.evaluation = e
	}
	c.published.Store(next)
	close(last.replaced)
	if next.evaluation != last.evaluation {
		close(last.evaluation.superseded)
	}
}

// awaitEvaluation returns an evaluation that covers all changes that this node had applied at the call.
func (c *Centre) awaitEvaluation(ctx context.Context) (*evaluation, error) {
	wanted := c.tagChanges.Load()
	for {
		p := c.published.Load()
		if p.tagChanges >= wanted {
			return p.evaluation, p.err
		}
		select {
		case <-p.replaced:
		case <-c.stopping:
			return nil, errStopping
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// syncEvaluation returns an evaluation that covers all changes that were committed before the call.
func (c *Centre) syncEvaluation(ctx context.Context) (*evaluation, error) {
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	return c.awaitEvaluation(ctx)
}

func (c *Centre) evaluatePins(ctx context.Context) (*evaluation, error) {
	e := newEvaluation()
	return e, c.cfg.viewWithBlocks(func(view *metadata.TagView, blocked block.Images) (err error) {
		e.index.Store(view.Index)
		if e.directives, err = c.readDirectives(offer.ViewSettings{View: view}); err != nil {
			return err
		}
		pins, err := offer.Load(offer.ViewSettings{View: view}, c.cfg.Log)
		if err != nil || len(pins) == 0 {
			return err
		}
		e.pins, err = c.cfg.selectTags(ctx, view, blocked, pins...)
		return err
	})
}

// selectTags evaluates pins in a view.
func (cfg *Config) selectTags(ctx context.Context, view *metadata.TagView, blocked block.Images, pins ...offer.Pin) ([]*offer.Result, error) {
	withheld, err := cfg.ReadWithheld(offer.ViewSettings{View: view})
	if err != nil {
		return nil, err
	}
	return offer.Evaluate(ctx, view, blocked, withheld, pins)
}

// viewWithBlocks calls fn with a view, and the images that pins treat as blocked.
func (cfg *Config) viewWithBlocks(fn func(*metadata.TagView, block.Images) error) (err error) {
	var blocks block.Set
	if cfg.LoadBlocks != nil {
		if blocks, err = cfg.LoadBlocks(); err != nil {
			return err
		}
	}
	return cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		blocked, err := blocks.FindImages(view)
		if err != nil {
			return err
		}
		return fn(view, blocked)
	})
}

// listBlockedNames returns the tags of the blocked entries among images.
func listBlockedNames(images []sitelist.Image) (names []sitelist.Name) {
	for _, image := range images {
		if image.IsBlocked() {
			names = append(names, image.Name())
		}
	}
	return names
}

// ListBlockedTags implements block.Fleet.
func (c *Centre) ListBlockedTags() (names []sitelist.Name) {
	for _, p := range c.published.Load().evaluation.pins {
		for _, repo := range p.Repos {
			names = append(names, listBlockedNames(repo.Images)...)
		}
	}
	slices.SortFunc(names, sitelist.Name.Compare)
	return slices.Compact(names)
}

// CountAbsentImages returns how many images the pins name and the centre lacks.
func (c *Centre) CountAbsentImages() (count int) {
	for _, p := range c.published.Load().evaluation.pins {
		count += len(p.Absent)
	}
	return count
}

// evaluateNow is selectTags for the current state of this node's replica.
func (cfg *Config) evaluateNow(ctx context.Context, pins ...offer.Pin) (results []*offer.Result, err error) {
	err = cfg.viewWithBlocks(func(view *metadata.TagView, blocked block.Images) (err error) {
		results, err = cfg.selectTags(ctx, view, blocked, pins...)
		return err
	})
	return results, err
}
