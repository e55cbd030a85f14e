package download

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

const (
	// firstRequestsTimeout is how long a client takes to send the requests with which it begins. They arrive in any order,
	// so until then it may want any layer.
	firstRequestsTimeout = time.Second
	// firstRequestsPause is the time without a new request after which the client is no longer expected to want lower layers.
	firstRequestsPause = 250 * time.Millisecond
	// maxConfigDelay bounds how long the download of the config postpones these two.
	maxConfigDelay = 3 * time.Second
	// simultaneousRequestsDelay is the time within which the requests arrive that a client sends together.
	simultaneousRequestsDelay = 50 * time.Millisecond
	// relayTimeout is how long a request may wait for a relay before the planner hears of it. Among equal nodes, most waits
	// are shorter, and would cost a report for each layer.
	relayTimeout = 150 * time.Millisecond
	// nextRequestTimeout is how long after its last response a client may still request another layer.
	nextRequestTimeout = 400 * time.Millisecond
)

// overdueDelay is how long a requested layer may wait for the client's lower layers. It then starts out of turn, in time
// for turnTimeout.
func (p *pull) overdueDelay() time.Duration { return p.svc.self.Timeouts.Gateway * 6 / 10 }

// turnTimeout is the longest wait for a layer's turn. It ends before a peer would take this node for unresponsive.
func (p *pull) turnTimeout() time.Duration { return p.svc.self.Timeouts.Gateway * 9 / 10 }

// awaitSimultaneousRequests keeps the first request that arrives from choosing the queue. Only a pull that looks like an
// update waits, because no further request can turn another pull into one.
func (p *pull) awaitSimultaneousRequests(ctx context.Context) {
	timer := time.NewTimer(simultaneousRequestsDelay)
	defer timer.Stop()
	for p.isUpdate() {
		select {
		case <-p.updateDue:
		case <-timer.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (p *pull) isUpdate() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.window.IsUpdate()
}

// noteRequest records that a client has asked for the layer d, which advances the window. p may be nil.
func (p *pull) noteRequest(d digest.Digest) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.window.Layers[p.indexes[d]].WasRequested = true
	p.requestedAt = time.Now()
	backoff.Wake(p.updateDue)
}

// admitRequest returns when it is the turn of the missing layer d. The request counts as open until release is called,
// which may happen more than once. p may be nil.
func (p *pull) admitRequest(ctx context.Context, d digest.Digest) (release func()) {
	if p == nil {
		return func() {}
	}
	i := p.indexes[d]
	layer := &p.window.Layers[i]
	p.mu.Lock()
	p.forgetCancelledRequestsLocked()
	layer.IsHeld = false
	layer.WasRequested = true
	p.uses[i].clients++
	if p.uses[i].clients == 1 {
		p.window.Requests++
	}
	p.window.PeakRequests = max(p.window.PeakRequests, p.window.Requests)
	p.uses[i].readers++
	p.activeAt = time.Now()
	p.uses[i].requestedAt = cmp.Or(p.uses[i].requestedAt, p.activeAt)
	p.mu.Unlock()
	backoff.Wake(p.updateDue)

	p.awaitPlan(ctx)
	p.waitWhile(ctx, p.turnTimeout(), func() bool { return p.isPlanOutdatedLocked() || p.window.IsEarly(i, p.plan) })
	p.mu.Lock()
	layer.WasStarted = true
	p.mu.Unlock()
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.uses[i].clients--
		if p.uses[i].clients == 0 {
			p.window.Requests--
			p.uses[i].wasCancelled = ctx.Err() != nil
		}
		p.uses[i].readers--
		p.leftAt = time.Now()
	})
}

// forgetCancelledRequestsLocked keeps a client that has given up from deciding which layers the next one is expected to need.
func (p *pull) forgetCancelledRequestsLocked() {
	for i := range p.uses {
		if p.uses[i].wasCancelled && !p.window.Layers[i].IsHeld {
			p.window.Layers[i].WasRequested = false
		}
		p.uses[i].wasCancelled = false
	}
}

// readAheadLocked starts the layers that the window has reached. A client that requests one joins its download.
func (p *pull) readAheadLocked(ctx context.Context, due plan.LayerSet, now time.Time) {
	for _, i := range p.window.ChooseLayers(p.plan, due, p.inflow) {
		p.window.Layers[i].WasStarted = true
		p.window.Layers[i].IsRunning = true
		p.uses[i].readers++
		p.activeAt = now
		p.svc.self.Tasks.Start(ctx, func(ctx context.Context) { p.downloadAhead(ctx, i) })
	}
}

func (p *pull) downloadAhead(ctx context.Context, layer int) {
	dl := p.svc.newDownload(p.layers[layer].Digest, purpose{kind: forCopy})
	dl.pull.Store(p)
	if err := dl.obtain(ctx, dl); err != nil && ctx.Err() == nil {
		p.svc.self.Log.Debug("a layer is not downloaded ahead of its client", "digest", dl.digest, "error", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.uses[layer].readers--
	backoff.Wake(p.updateDue)
}

// noteOverdueLayersLocked has the layers reported that a client needs now, and that no source has begun. A reader outside
// the pull, such as a lazy puller or a push, does not wait for the windows at all.
func (p *pull) noteOverdueLayersLocked(due plan.LayerSet, now time.Time) {
	for i, use := range p.uses {
		if !p.isAwaitingSourceLocked(i) {
			p.overdue.Remove(i)
			continue
		}
		if p.overdue.Has(i) {
			continue
		}
		delay := p.overdueDelay()
		if due.Has(i) && p.plan.Binds(i) && !p.plan.Ready.Has(i) {
			delay = relayTimeout
		}
		hasWaited := !use.requestedAt.IsZero() && now.Sub(use.requestedAt) >= delay
		if hasWaited || p.hasOutsideReaderLocked(i) {
			p.overdue.Add(i)
		}
	}
}

// isAwaitingSourceLocked reports whether the layer has a reader, but no stream yet, or none since a move.
func (p *pull) isAwaitingSourceLocked(layer int) bool {
	use := p.uses[layer]
	if use.readers == 0 || p.window.Layers[layer].IsHeld {
		return false
	}
	if dl := p.findDownloadLocked(layer); dl != nil {
		return dl.position.currentStream() == nil
	}
	return !use.hasSource
}

// isWaitWorthReportLocked reports whether a layer has become overdue, or a successor waits for one that this node has not
// started. Only the planner can tell whether the successor's layer is overdue.
func (p *pull) isWaitWorthReportLocked(now time.Time) bool {
	for i, layer := range p.window.Layers {
		if p.overdue.Has(i) && !p.reportedOverdue.Has(i) {
			return true
		}
		isAwaited := p.uses[i].successors > 0 && now.Sub(p.uses[i].awaitedAt) >= relayTimeout
		if isAwaited && !layer.IsHeld && !layer.WasStarted {
			return true
		}
	}
	return false
}

func (p *pull) hasOutsideReaderLocked(layer int) bool {
	return p.svc.demands.summarize(p.layers[layer].Digest).waiting > p.uses[layer].readers
}

// isOverdue reports whether this node has asked the queue to start the layer d out of turn.
func (p *pull) isOverdue(d digest.Digest) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isLoneBlob() || p.overdue.Has(p.indexes[d])
}

func (p *pull) hasClientLocked(now time.Time) bool {
	return p.window.Requests > 0 || now.Sub(p.leftAt) < nextRequestTimeout
}

// isUnwantedLocked reports whether the client has gone before the first byte of the layer.
func (p *pull) isUnwantedLocked(layer int) bool {
	use := p.uses[layer]
	return !p.isLoneBlob() && !use.hasSource && !p.hasClientLocked(time.Now()) && !p.hasOutsideReaderLocked(layer)
}

// isConfigDelayingRequestsLocked reports whether the config takes one of the client's parallel requests, so that its first
// requests for layers are not complete yet. Docker requests the config beside them.
func (p *pull) isConfigDelayingRequestsLocked(now time.Time) bool {
	if p.window.HadFullRequests() || now.Sub(p.startedAt) >= maxConfigDelay {
		return false
	}
	return p.svc.chains.lookup(p.config) != nil
}

// findFirstExpectedLocked returns the index from which this node expects to download all layers, or the number of layers.
func (p *pull) findFirstExpectedLocked(now time.Time) int {
	switch {
	case !p.hasClientLocked(now):
		return len(p.layers)
	case now.Sub(p.configAt) >= firstRequestsTimeout:
		return p.window.FindFirstExpected()
	case min(now.Sub(p.requestedAt), now.Sub(p.configAt)) >= firstRequestsPause:
		return p.window.FindLowestRequest()
	}
	return 0
}

// isOfferedLocked reports whether this node expects to download the layer, or the planner still thinks so. A refusal before
// the planner knows would count as this node's fault.
func (p *pull) isOfferedLocked(layer int, now time.Time) bool {
	reportsChanges := p.plan.IsCrowd && p.hasClientLocked(now)
	return layer >= p.findFirstExpectedLocked(now) || (reportsChanges && layer >= p.firstPlanned)
}

// awaitLayerForNeighbour is called when a node of a chain requests the layer d from its start. If this node expects to
// download d, the call waits until that has begun.
func (svc *Service) awaitLayerForNeighbour(ctx context.Context, d digest.Digest) {
	p := svc.pulls.findByLayer("", d)
	if dl := svc.chains.lookup(d); p == nil && dl != nil {
		p = dl.pull.Load()
	}
	if p == nil {
		return
	}
	i := p.indexes[d]
	remove := p.addSuccessor(i)
	defer remove()
	timeout := p.turnTimeout()
	if current := p.currentPlan(); current.IsCrowd && !current.InZone.Has(i) { // the layer is not read ahead
		timeout = min(timeout, svc.self.Timeouts.Answer)
	}
	if svc.local.CanRead(d) {
		return
	}
	p.waitWhile(ctx, timeout, func() bool {
		layer := p.window.Layers[i]
		if layer.IsHeld || svc.IsRunning(d) {
			return false
		}
		return p.uses[i].readers > 0 || (!layer.WasStarted && p.isOfferedLocked(i, time.Now()))
	})
}

// addSuccessor records that another node waits for the layer, until remove is called. A node that began alone learns
// so that it leads a queue.
func (p *pull) addSuccessor(layer int) (remove func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.uses[layer].awaitedAt = time.Now()
	p.uses[layer].successors++
	if !p.plan.IsCrowd {
		backoff.Wake(p.reportDue)
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.uses[layer].successors--
	}
}
