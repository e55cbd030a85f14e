package node

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// job is periodic work of a feature. The packages mesh and metadata schedule their own.
type job struct {
	name string
	// interval is the time from the end of one run to the next. It gets up to 10% jitter, so that nodes
	// that started together do not work in step.
	interval   time.Duration
	firstDelay time.Duration          // replaces interval before the first run, unless 0
	trigger    func() <-chan struct{} // returns a channel that starts a run before the interval ends; may be nil
	leaderOnly bool                   // a run is skipped unless this node leads when it is due
	isUrgent   bool                   // a trigger takes effect at once, without timing.minTriggerGap
	run        func(ctx context.Context)
}

// firstScrubDelay is the time from a start to the first scrub, which continues an interrupted one. A
// machine may never be up for the scrub's whole interval.
const firstScrubDelay = 30 * time.Second

// startJobs runs each job in its own goroutine until ctx ends.
func (n *Node) startJobs(ctx context.Context) {
	firstScrub := time.AfterFunc(cmp.Or(n.cfg.scrubDelay, firstScrubDelay), n.BeginScrub)
	context.AfterFunc(ctx, func() { firstScrub.Stop() })

	logger := job{name: "log troubles", interval: healthCheckInterval, run: health.NewChangeLogger(n.warningSources(), n.log)}
	n.running.Go(func() { logger.repeat(ctx, n.cfg.timing().minTriggerGap, n.isLeader) })

	for _, f := range n.features {
		for _, j := range f.jobs {
			n.running.Go(func() {
				if f.runsDuringUpgrade || n.awaitUpgraded(ctx) {
					j.repeat(ctx, n.cfg.timing().minTriggerGap, n.isLeader)
				}
			})
		}
	}
}

func (n *Node) isLeader() bool { return n.catalog.Status().State == "leader" }

// repeat runs j until ctx ends. A trigger takes effect no sooner than minTriggerGap after the last run.
func (j job) repeat(ctx context.Context, minTriggerGap time.Duration, isLeader func() bool) {
	if j.isUrgent {
		minTriggerGap = 0
	}

	interval := cmp.Or(j.firstDelay, j.interval)
	for gap := time.Duration(0); j.awaitTurn(ctx, interval, gap); gap = minTriggerGap {
		interval = j.interval
		if !j.leaderOnly || isLeader() {
			j.run(ctx)
		}
	}
}

// awaitTurn waits for the end of the interval, or for a trigger after gap. It returns false if ctx ends.
func (j job) awaitTurn(ctx context.Context, interval, gap time.Duration) bool {
	due := time.After(interval + rand.N(interval/10))
	var gapEnded <-chan time.Time
	var triggered <-chan struct{}
	if j.trigger != nil {
		gapEnded = time.After(gap)
	}
	for {
		select {
		case <-gapEnded:
			triggered = j.trigger()
			continue
		case <-triggered:
		case <-due:
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}
}
