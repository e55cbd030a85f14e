package download

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

const (
	// maxPlannerAttempts limits the planners to which one report is sent.
	maxPlannerAttempts = 2
	// failedPlannerTTL is how long a pull avoids a planner that has not answered. By then, gossip knows if it is down.
	failedPlannerTTL = 30 * time.Second
	// maxUnaskedLayers is the longest list of layers that a node sends before the planner says that it needs it.
	maxUnaskedLayers = 16
)

// sendReports keeps the planner informed until the pull is over. A node that is starved reports often, so that it soon
// learns of a new source.
func (p *pull) sendReports(ctx context.Context) {
	tick := time.NewTicker(plan.ReportInterval)
	defer tick.Stop()
	for {
		isDue := false
		select {
		case <-tick.C:
		case <-p.reportDue:
			isDue = true
		case <-ctx.Done():
			return
		}
		p.mu.Lock()
		sinceReport := time.Since(p.reportedAt)
		inflow := p.inflow
		current := p.plan
		isSmall := p.isLoneBlob() && p.window.Layers[0].Size <= smallBlobSize
		p.mu.Unlock()
		if p.hasFinished() {
			if !isSmall {
				p.sendReport(ctx, plan.Report{IsDone: true})
			}
			return
		}
		isDue = isDue || current.IsStarving(inflow) || sinceReport >= current.Delay-plan.ReportInterval/2
		if isDue && !isSmall {
			tick.Reset(plan.ReportInterval)
			if trial := p.sendReport(ctx, plan.Report{}).Trial; trial != "" {
				p.sendReport(ctx, plan.Report{Inflow: inflow, TrialSpeed: p.svc.runTrial(ctx, trial, inflow)})
			}
		}
	}
}

// measureInflowLocked updates the inflow. Its first value is reported at once, because most slow links show from the start.
func (p *pull) measureInflowLocked(now time.Time) {
	p.inflow = p.meter.measureRate(&p.svc.inbound, now)
	if p.inflow > 0 && !p.wasMeasured && p.plan.IsCrowd {
		p.wasMeasured = true
		backoff.Wake(p.reportDue)
	}
}

// sendReport completes r with the state of the pull, and sends it. It adopts and returns the answer.
func (p *pull) sendReport(ctx context.Context, r plan.Report) plan.Plan {
	p.reporting.Lock()
	defer p.reporting.Unlock()
	return p.exchangeReport(ctx, r)
}

// reportFailure tells the planner of a source that has failed, unless the plan has replaced it already.
func (p *pull) reportFailure(ctx context.Context, failure plan.Failure) {
	p.reporting.Lock()
	defer p.reporting.Unlock()
	if p.currentPlan().FindSource(failure.Layer) == failure.Node {
		p.exchangeReport(ctx, plan.Report{Failure: failure})
	}
}

// mustChangeQueueLocked reports whether the client has turned out to need more than an update.
func (p *pull) mustChangeQueueLocked() bool { return p.isInUpdateQueue && !p.window.IsUpdate() }

// isPlanOutdatedLocked reports whether the client has requested a lower layer than the plan was made for.
func (p *pull) isPlanOutdatedLocked() bool {
	return p.mustChangeQueueLocked() || (p.plan.IsCrowd && p.window.FindFirstExpected() < p.firstPlanned)
}

// isReportOutdatedLocked reports whether the next report should not wait for plan.Plan.Delay.
func (p *pull) isReportOutdatedLocked(now time.Time) bool {
	hasChanged := p.plan.IsCrowd && p.hasClientLocked(now) && p.findFirstExpectedLocked(now) != p.firstExpected
	if hasChanged || p.mustChangeQueueLocked() {
		return true
	}
	return now.Sub(p.reportedAt) >= plan.ReportInterval && p.isWaitWorthReportLocked(now)
}

// exchangeReport is sendReport for a caller that holds p.reporting.
func (p *pull) exchangeReport(ctx context.Context, r plan.Report) plan.Plan {
	p.mu.Lock()
	r.Place = p.plan.Place
	isUpdate := p.isInUpdateQueue || (r.Place == 0 && p.window.IsUpdate())
	isChanging := p.mustChangeQueueLocked() && !r.IsDone
	p.mu.Unlock()
	if isChanging {
		p.callPlanner(ctx, plan.NameUpdateQueue(p.digest), plan.Report{Place: r.Place, IsDone: true})
		r = plan.Report{}
		isUpdate = false
	}
	queue := p.digest
	if isUpdate {
		queue = plan.NameUpdateQueue(p.digest)
	}
	answer := p.callPlanner(ctx, queue, r)
	if answer.Place > 0 || isChanging {
		p.setPlan(answer, isUpdate)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.firstPlanned = p.firstExpected
	p.reportedAt = time.Now()
	backoff.Wake(p.updateDue)
	return answer
}

// callPlanner completes r with the state of the pull, and returns the answer for a queue. The caller holds p.reporting.
func (p *pull) callPlanner(ctx context.Context, queue digest.Digest, r plan.Report) plan.Plan {
	p.describeState(&r)
	if r.Place == 0 && len(p.layers) <= maxUnaskedLayers {
		r.Layers = p.layers
	}
	for range maxPlannerAttempts {
		planner := p.choosePlanner()
		answer, err := p.svc.requestPlan(ctx, planner, queue, r)
		if err == nil && answer.NeedsLayers && !r.IsDone {
			r.Layers = p.layers
			answer, err = p.svc.requestPlan(ctx, planner, queue, r)
		}
		if err == nil {
			return answer
		}
		if ctx.Err() != nil {
			break
		}
		p.svc.self.Log.Debug("the planner of a pull does not answer", "node", planner, "digest", p.digest, "error", err)
		p.failedPlanners[planner] = time.Now()
	}
	return plan.Plan{}
}

// choosePlanner returns the first live node in rank that has not failed this pull lately. The caller holds p.reporting.
func (p *pull) choosePlanner() string {
	key := imagePlannerKey
	if p.isLoneBlob() {
		key = p.digest
	}
	for _, n := range p.svc.self.Members.Ring().Head(key, p.svc.self.Zone) {
		isLive := n.ID == p.svc.self.ID || p.svc.isUsableSource(n.ID, n.Zone)
		if isLive && time.Since(p.failedPlanners[n.ID]) >= failedPlannerTTL {
			return n.ID
		}
	}
	return p.svc.self.ID
}

// describeState fills in the fields that every report has.
func (p *pull) describeState(r *plan.Report) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r.Overdue = slices.Clone(p.overdue)
	p.reportedOverdue = r.Overdue
	p.reportedAt = time.Now()
	p.firstExpected = p.findFirstExpectedLocked(time.Now())
	if p.isLoneBlob() || p.firstExpected < len(p.layers) { // behind a balancer, the sources also serve clients
		r.Inflow = max(r.Inflow, p.inflow) // a trial lowers it, and a stall may have ended meanwhile
	}
	for i, layer := range p.window.Layers {
		dl := p.findDownloadLocked(i)
		switch {
		case layer.IsHeld:
			r.Held.Add(i)
		case dl != nil || layer.IsRunning || i >= p.firstExpected:
			r.Relayed.Add(i)
		}
		if dl == nil {
			continue
		}
		if stream := dl.position.currentStream(); stream != nil {
			offset := dl.position.offset.Load()
			r.Streams = append(r.Streams, plan.Stream{Layer: i, Offset: offset, Left: stream.size - offset})
		}
	}
}
