package download

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/node/backoff"
)

const (
	// firstRequestsTimeout is how long a client takes to send the requests with which it begins. They arrive in any order,
	// so until then it may want any layer.
	firstRequestsTimeout = time.Second
	// nextRequestTimeout is how long after its last response a client may still request another layer.
	nextRequestTimeout = 400 * time.Millisecond
	// idleOverdueDelay replaces overdueDelay at a node that has received nothing yet, such as one that has the base layers.
	idleOverdueDelay = 1500 * time.Millisecond
)

// overdueDelay is how long a layer may wait for the windows of the queue. All nodes then start it out of turn. They learn
// of that in time to do so within turnTimeout.
func (p *pull) overdueDelay() time.Duration { return p.svc.self.Timeouts.Gateway * 6 / 10 }

// turnTimeout is the longest wait for a layer's turn. It ends before a peer would take this node for unresponsive.
func (p *pull) turnTimeout() time.Duration { return p.svc.self.Timeouts.Gateway * 9 / 10 }

// noteRequest records that a client has asked for the layer d, which advances the window. p may be nil.
func (p *pull) noteRequest(d digest.Digest) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.window.Layers[p.indexes[d]].WasRequested = true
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
	p.waitWhile(ctx, p.turnTimeout(), func() bool { return p.window.IsEarly(i, p.plan) })
	p.mu.Lock()
	layer.WasStarted = true
	p.mu.Unlock()
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.uses[i].clients--
		if p.uses[i].clients == 0 {
			p.window.Requests--
		}
		p.uses[i].readers--
		p.leftAt = time.Now()
	})
}

// readAheadLocked starts the layers that the window has reached. A client that requests one joins its download.
func (p *pull) readAheadLocked(ctx context.Context, now time.Time) {
	for _, i := range p.window.ChooseLayers(p.plan, p.inflow) {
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

// noteOverdueLayersLocked has the layers reported for whose first bytes a client has waited too long. A reader outside
// the pull, such as a lazy puller or a push, does not wait for the windows at all.
func (p *pull) noteOverdueLayersLocked(now time.Time) {
	delay := p.overdueDelay()
	if !slices.ContainsFunc(p.uses, func(use layerUse) bool { return use.hasSource }) {
		delay = min(delay, idleOverdueDelay)
	}
	for i, use := range p.uses {
		if use.readers == 0 || use.hasSource || p.window.Layers[i].IsHeld {
			continue
		}
		hasWaited := !use.requestedAt.IsZero() && now.Sub(use.requestedAt) >= delay
		if !p.overdue.Has(i) && (hasWaited || p.hasOutsideReaderLocked(i)) {
			p.overdue.Add(i)
			backoff.Wake(p.reportDue)
		}
		delay = p.overdueDelay() // one layer is enough for an idle node
	}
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

// listExpectedLocked returns the layers that this node expects to download.
func (p *pull) listExpectedLocked(now time.Time) (expected plan.LayerSet) {
	if !p.hasClientLocked(now) {
		return nil
	}
	if now.Sub(p.startedAt) >= firstRequestsTimeout {
		return p.window.ListExpected(p.plan)
	}
	for i := range p.layers {
		expected.Add(i)
	}
	return expected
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
	p.noteSuccessor(i)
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
		return p.uses[i].readers > 0 || (!layer.WasStarted && p.listExpectedLocked(time.Now()).Has(i))
	})
}

// noteSuccessor records that another node asks for the layer. A node that began alone learns so that it leads a queue.
func (p *pull) noteSuccessor(layer int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasSuccessor.Store(true)
	p.window.Layers[layer].WasAskedFor = true
	if !p.plan.IsCrowd {
		backoff.Wake(p.reportDue)
	}
}
