package metadata

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// jobStepDelay is about the longest that a job computes between two writes.
const jobStepDelay = 80 * time.Millisecond

type (
	jobKey     struct{}
	outcomeKey struct{}
)

// job is a request that changes settings several times in a row.
type job struct {
	ctx   context.Context // of the whole job; that of a step may end with the step
	waits sync.WaitGroup  // for the members, one for each change
}

// findJob returns nil unless ctx is from DeferWaitForMembers.
func findJob(ctx context.Context) *job {
	j, _ := ctx.Value(jobKey{}).(*job)
	return j
}

// DeferWaitForMembers returns a context for a job with several changes in a row. Change then returns once this node has
// applied the change, and never reports everywhere. The wait for the other members overlaps with the job's next steps,
// and the caller must call await before it responds.
func (c *Catalog) DeferWaitForMembers(ctx context.Context) (_ context.Context, await func()) {
	j := &job{ctx: ctx}
	return context.WithValue(ctx, jobKey{}, j), j.waits.Wait
}

// WithOutcome marks the change with which a job records its outcome, which other members only show. The job does not wait
// until other zones have applied it. That takes about as long as a client needs to connect to them.
func WithOutcome(ctx context.Context) context.Context {
	return context.WithValue(ctx, outcomeKey{}, true)
}

func isOutcome(ctx context.Context) bool { return ctx.Value(outcomeKey{}) != nil }

// writeInJob commits cmd, and starts the wait for the other members.
func (c *Catalog) writeInJob(ctx context.Context, j *job, cmd *wire.Command) error {
	out, err := c.write(ctx, cmd)
	if err != nil {
		return err
	}

	members := c.listOtherLiveMembers()
	if isOutcome(ctx) {
		members = slices.DeleteFunc(members, c.isInOtherZone)
	}
	j.waits.Go(func() { c.awaitApplied(j.ctx, members, out.Index) })
	return nil
}

func (c *Catalog) isInOtherZone(other Member) bool {
	return slices.ContainsFunc(c.state.Members(), func(m Member) bool { return m.ID == c.cfg.ID && m.Zone != other.Zone })
}

// requestAnnouncement wakes announceCommitsLoop after a commit. In a job it waits for jobStepDelay first, because the
// job's next write announces the commit too, and a barrier's request would delay that write by a round trip.
func (c *Catalog) requestAnnouncement(ctx context.Context) {
	if findJob(ctx) == nil || isOutcome(ctx) {
		backoff.Wake(c.barrierDue)
		return
	}
	time.AfterFunc(jobStepDelay, func() { backoff.Wake(c.barrierDue) })
}
