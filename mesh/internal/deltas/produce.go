package deltas

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// producer fills one cachedDelta, from the cheapest source: another node, the disk, an equal delta, or the encoder.
type producer struct {
	*Service
	m        *cachedDelta
	from     []Base      // the candidate bases
	encoders []ring.Node // the nodes to ask before this one computes

	neededBytes int64 // the temporary files that encode needed when it failed
}

// deltaPlan is all that decides the bytes of a delta.
type deltaPlan struct {
	recipe recode.Recipe
	base   joinedBase
}

// run produces the delta, stores it, and records the outcome.
func (p *producer) run(ctx context.Context) {
	m := p.m
	err := p.writeRecords(ctx)
	if err != nil {
		p.cache.markDone(m, p.endWithFailure(ctx, err))
		return
	}
	m.spool.markEnded() // readers need not wait for the disk
	err = p.keepDelta(ctx)
	if err != nil {
		p.self.Log.Info("a delta is not kept, so the next request computes it again", "digest", m.blob, "base", m.base, "error", err)
	}
	p.cache.markDone(m, deltaOutcome{isKept: err == nil})
}

// writeRecords asks each preferred node for the delta, and computes it here if all of them fail.
func (p *producer) writeRecords(ctx context.Context) error {
	for _, node := range p.encoders {
		err := p.copyFromEncoder(ctx, node.ID, nil)
		if !errors.Is(err, errEncoderFailed) {
			return err
		}
		p.self.Log.Debug("another node takes over a delta", "digest", p.m.blob, "from", node.ID, "error", err)
	}
	out := &deltaSink{ctx: ctx, m: p.m}
	plan, err := p.planDelta(ctx, out)
	if err != nil {
		return err
	}
	err = p.reuseDelta(ctx, newStoredKey("delta", p.m.blob.String(), plan.recipe.String(), plan.base.identify()))
	if errors.Is(err, errNotStored) {
		err = p.copyFromOtherOwners(ctx)
	}
	if !errors.Is(err, errNotStored) {
		return err
	}
	return p.runStep(ctx, cores.Encode, func(ctx context.Context, turn *cores.Turn) error {
		return p.encodeIfItFits(ctx, turn, out, plan)
	})
}

// planDelta writes the recipe to out, and selects the base. If that needs only stored findings, it waits for no other delta.
func (p *producer) planDelta(ctx context.Context, out *deltaSink) (plan deltaPlan, err error) {
	m := p.m
	search := baseSearch{Service: p.Service, blob: m.blob, size: m.size}
	err = p.runStep(ctx, cores.Lookup, func(ctx context.Context, _ *cores.Turn) (err error) {
		if plan.recipe, err = p.findRecipe(ctx, m.deltaKey); err != nil {
			return err
		}
		search.format = m.format.forRecipe(plan.recipe)
		m.hasEncoder.Store(search.format != deltaFormatTokens)
		if err := (&recordWriter{w: out}).writeRecord(recRecipe, []byte(plan.recipe.String())); err != nil {
			return err
		}
		plan.base, err = search.selectBases(ctx, p.from)
		return err
	})
	if errors.Is(err, errNotStored) {
		err = p.runStep(ctx, cores.Search, func(ctx context.Context, turn *cores.Turn) (err error) {
			search.turn = turn
			plan.base, err = search.selectBases(ctx, p.from)
			return err
		})
	}
	if explainFailure(err) == ResultNoBase && search.format == deltaFormatTokens {
		return plan, noDeltaError{ResultUnknownEncoder, err} // the tokens of an earlier version differ if its encoder does
	}
	return plan, err
}

// runStep calls work once the scheduler lets it. The wait ends if all readers go. The work does not, because a reader whose
// link broke will probably return.
func (p *producer) runStep(ctx context.Context, step cores.Step, work func(context.Context, *cores.Turn) error) error {
	m := p.m
	if step != cores.Lookup {
		m.markLookedUp()
	}
	subject := cores.Subject{Blob: m.blob, Format: m.format.String()}
	turn := p.cores.Enqueue(cores.Task{Step: step, Subject: subject, Size: m.size, ArrivedAt: m.arrivedAt, IsUrgent: m.isUrgent()})
	defer turn.End()
	defer context.AfterFunc(m.urgency, turn.Expedite)()
	if err := p.cache.waitWhileWanted(ctx, m, turn.Wait); err != nil {
		return err
	}
	m.status.beginStep(step, m.size)
	defer m.status.endStep()
	return work(withWorkObserver(ctx, workObserver{meter: &p.cache.progress, turn: turn, status: &m.status}), turn)
}

// keepDelta moves the complete delta to the disk's cache. Without such a cache, it stays in temporary files.
func (p *producer) keepDelta(ctx context.Context) error {
	m := p.m
	if m.stored.Load() != nil {
		return nil
	}
	stored, err := p.saveDelta(ctx, *m.selection.Load(), m)
	if errors.Is(err, errors.ErrUnsupported) {
		return m.spool.flushToDisk(ctx)
	}
	if err != nil {
		return err
	}
	m.useStored(stored)
	return nil
}

// endWithFailure ends the records of a delta that has failed with err.
func (p *producer) endWithFailure(ctx context.Context, err error) deltaOutcome {
	m := p.m
	failure := explainFailure(err)
	p.self.Log.Debug("no delta", "digest", m.blob, "base", m.base, "why", failure, "error", err)
	if errors.Is(err, errUnwanted) {
		p.cache.dropped.Add(1)
	}
	outcome := deltaOutcome{failure: failure, isKept: isPermanent(failure)}
	if ctx.Err() != nil || errors.Is(err, errDeltaDiffers) {
		m.wasCancelled.Store(true)
		return outcome
	}
	if m.spool.length() == 0 {
		m.lacksEnd.Store(true)
		return outcome
	}
	if err := (&recordWriter{w: spoolWriter{ctx, m.spool}}).writeRecord(recEnd, []byte(failure)); err != nil {
		m.lacksEnd.Store(true)
		return outcome
	}
	if _, hasSavings := m.checkpoints.findLast(m.spool.length(), m.size/maxExcessDivisor+1); hasSavings && isCausedByLayer(failure) {
		outcome.isPartial = m.spool.flushToDisk(ctx) == nil
	}
	return outcome
}

// explainFailure returns the delta result for err, or "" for nil.
func explainFailure(err error) string {
	var declined noDeltaError
	switch {
	case err == nil:
		return ""
	case errors.As(err, &declined):
		return declined.reason
	case errors.Is(err, recode.ErrUnknown):
		return ResultUnknownEncoder
	case errors.Is(err, oci.ErrDiskFull):
		return ResultDiskFull
	}
	return ResultBroken
}

// isCausedByLayer reports whether a delta that its sender ends with the given result would end at the same place again.
func isCausedByLayer(result string) bool {
	return result == ResultUnknownEncoder || result == ResultNotWorthIt
}

// isPermanent reports whether another attempt with the same offer would have the same result, on any node of the zone.
func isPermanent(result string) bool { return isCausedByLayer(result) || result == ResultNoBase }
