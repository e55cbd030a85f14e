package node

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"
)

// backgroundTask is a periodic job. Its run function is usually a plain method, so that tests can
// call it directly.
type backgroundTask struct {
	name     string
	interval time.Duration
	trigger  <-chan struct{} // starts a run before the interval ends; may be nil
	run      func(ctx context.Context)
}

// backgroundTasks lists the node's periodic jobs. The packages mesh and metadata run their own.
func (n *Node) backgroundTasks() []backgroundTask {
	return []backgroundTask{
		{"reconcile", 10 * time.Minute, n.blobs.Due(), n.expireAndReconcile},
		{"retry what did not fit", 10 * time.Second, nil, func(context.Context) { n.blobs.RetryWithRoom(n.disk.Fits) }},
		{"scrub", 6 * time.Hour, n.scrubDue, n.scrubBlobs},
		{"expire uploads", time.Minute, nil, func(context.Context) { n.disk.Sweep(time.Now()) }},
		{"find an unknown leader", n.cfg.timing().rejoinInterval, nil, n.rejoin.Check},
		{"recover on request", n.cfg.timing().failoverInterval, nil, n.checkFailover},
		{"drop provisional keys", 10 * time.Second, nil, func(context.Context) { n.dropProvisionalKeys() }},
		{"compare clocks", 10 * time.Minute, nil, n.measureClockSkew},
		{"note members that are up", lastUpInterval, nil, n.updateLastUpTimes},
		{"note expired accounts", n.cfg.timing().housekeepingInterval, nil, n.saveAccountExpiryMark},
		{"refresh the keys of trusted issuers", n.cfg.timing().housekeepingInterval, nil, n.refreshIssuerKeys},
		{"note used accounts", 10 * time.Minute, nil, n.saveAccountLastUse},
		{"restart on a writable disk", n.cfg.timing().housekeepingInterval, nil, n.restartIfWritableAgain},
		{"still a member", time.Minute, nil, n.failIfRemoved},
		{"start syncs", time.Minute, nil, n.mirror.StartSyncs},
		{"finish take-overs", time.Minute, nil, n.mirror.FinishTakeOvers},
		{"count new quotas", n.cfg.timing().housekeepingInterval, nil, n.quotas.StartMeters},
		{"sample the space", n.cfg.timing().housekeepingInterval, nil, n.space.Refresh},
		{"apply retention rules", n.cfg.timing().retentionInterval, nil, n.retention.RunIfDue},
		{"log troubles", healthCheckInterval, nil, newHealthChangeLogger(n.healthChecks(), n.log)},
	}
}

// firstScrubDelay is the time from a start to the first scrub, which continues an interrupted one. A
// machine may never be up for the scrub's whole interval.
const firstScrubDelay = 30 * time.Second

// startBackgroundTasks runs each task in its own goroutine until ctx ends. Intervals get up to 10%
// jitter, so that nodes that started together do not work in step. Runs of a task are at least
// minTaskInterval apart, however often it is triggered.
func (n *Node) startBackgroundTasks(ctx context.Context) {
	firstScrub := time.AfterFunc(cmp.Or(n.cfg.scrubDelay, firstScrubDelay), n.BeginScrub)
	context.AfterFunc(ctx, func() { firstScrub.Stop() })
	for _, p := range n.backgroundTasks() {
		n.running.Go(func() {
			for {
				wait := p.interval + time.Duration(rand.Int64N(int64(p.interval/10)))
				select {
				case <-ctx.Done():
					return
				case <-p.trigger:
				case <-time.After(wait):
				}
				p.run(ctx)
				select {
				case <-ctx.Done():
					return
				case <-time.After(n.cfg.timing().minTriggerGap):
				}
			}
		})
	}
}

// dropProvisionalKeys forgets the member keys from a join or a rejoin once this node's own metadata
// is current, so that a member that is removed later is rejected.
func (n *Node) dropProvisionalKeys() {
	if n.catalog.Proven() && n.Ready() == nil {
		n.trust.SetProvisional(nil)
	}
}
