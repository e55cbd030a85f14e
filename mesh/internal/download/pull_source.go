package download

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

const (
	// maxPlannedFailures is how often the sources of its plan may fail a download before it turns to the zone head.
	maxPlannedFailures = 4
	// catchUpInterval is how often a download asks a source that has fewer bytes whether it has passed them.
	catchUpInterval = 50 * time.Millisecond
	// minMovedBytes is the least that a download must lack to change its source. Fewer bytes are probably in transit.
	minMovedBytes = 64 << 10
)

var (
	errReplanned = errors.New("the plan has changed")
	errNoTurn    = errors.New("the source does not begin the layer")
)

// route is the part of a plan that concerns one layer.
type route struct {
	source     string // "" if the layer's zone head chooses it
	reason     string // see plan.Source.Reason
	place      int64
	revision   int64
	steering   steering // with byZoneHead, the download only begins at source
	isUnwanted bool     // see pull.isUnwantedLocked
}

func (p *pull) findRoute(d digest.Digest) route {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.findRouteLocked(p.indexes[d])
}

func (p *pull) findRouteLocked(layer int) route {
	r := route{source: p.plan.FindSource(layer), place: p.plan.Place, revision: p.plan.Revision, isUnwanted: p.isUnwantedLocked(layer)}
	r.reason = p.plan.ExplainSource(layer)
	if p.isInUpdateQueue {
		r.reason += " in the queue of updates"
	}
	if p.plan.Binds(layer) {
		r.steering = byPlan
	}
	return r
}

// openFromPlan opens the blob at the source that the plan of its pull names. It returns errAbandoned if the download
// should not begin. After any other error, the zone head chooses the source.
func (dl *download) openFromPlan(ctx context.Context, off int64) (io.ReadCloser, error) {
	isNew := dl.position.place == 0 && dl.size < 0
	if isNew && dl.pull.Load() == nil {
		dl.pull.CompareAndSwap(nil, dl.startLoneBlobPull(ctx))
	}
	p := dl.pull.Load()
	if p == nil || dl.steering.is(byZoneHeadAfterPlan) {
		return nil, errNoSource
	}
	p.awaitPlan(ctx)
	r := p.findRoute(dl.digest)
	dl.steering.handOver(r.steering)
	if r.steering != byPlan {
		if isNew {
			dl.beginAt(r)
		}
		return nil, errNoSource
	}
	body, err := dl.tryPlannedSources(ctx, p, off)
	if err != nil && !errors.Is(err, errNoReader) {
		dl.steering.handOver(byZoneHeadAfterPlan)
	}
	return body, err
}

// beginAt gives a new download the place and the first neighbour of r. The zone head of a layer keeps its own place,
// because it may have to fetch the layer into the zone.
func (dl *download) beginAt(r route) {
	if r.place > 0 && dl.svc.localZoneHead(dl.digest) != dl.svc.self.ID {
		dl.position.assign(r.place, "")
		dl.position.setNextNeighbour(r.source)
	}
}

// tryPlannedSources reports each source that fails, and tries the one that the planner names then. After a move, the new
// source may be behind this node, and gets some time to pass it.
func (dl *download) tryPlannedSources(ctx context.Context, p *pull, off int64) (io.ReadCloser, error) {
	if dl.takeNextNeighbour() != "" {
		clear(dl.tried) // the previous sources did not fail, so they may be asked again
	}
	failed := dl.position.lastFailedNeighbour()
	began := time.Now()
	for ctx.Err() == nil && len(dl.svc.suspects.forBlob(dl.digest)) == 0 {
		if failed != "" {
			dl.plannedFailures++
			isSilent := !dl.svc.isUsableSource(failed, dl.svc.self.Zone)
			p.reportFailure(ctx, plan.Failure{Node: failed, Layer: p.indexes[dl.digest], Offset: off, IsSilent: isSilent})
		}
		r := p.findRoute(dl.digest)
		if r.isUnwanted && dl.size < 0 {
			return nil, errAbandoned
		}
		if r.steering != byPlan || dl.plannedFailures >= maxPlannedFailures {
			break
		}
		wasOverdue := p.isOverdue(dl.digest)
		body, err := dl.openRoute(ctx, r, off, p.turnTimeout())
		if err == nil {
			return body, nil
		}
		hasMoved := off > 0 || r.place != dl.position.place
		isBehind := hasMoved && errors.Is(err, oci.ErrBlobUnknown)
		dl.position.noteFailedNeighbour(r.source, isBehind)
		failed = ""
		switch {
		case errors.Is(err, errReplanned), errors.Is(err, errNoTurn) && !wasOverdue:
		case errors.Is(err, errNoTurn), isBehind && time.Since(began) > dl.catchUpTimeout(r):
			return nil, err
		case isBehind:
			backoff.Sleep(ctx, catchUpInterval)
		default:
			failed = r.source
		}
	}
	return nil, errNoSource
}

// catchUpTimeout returns how long the source of r may take to pass this node. At the end of the queue, a wait holds up no
// other node, whereas another source would.
func (dl *download) catchUpTimeout(r route) time.Duration {
	if r.place != dl.position.place {
		return dl.svc.self.Timeouts.Stall
	}
	return dl.svc.self.Timeouts.Answer / 2
}

// openRoute requests the blob from the source of r, which may keep the request waiting until the layer's turn.
func (dl *download) openRoute(ctx context.Context, r route, off int64, timeout time.Duration) (io.ReadCloser, error) {
	dl.position.assign(r.place, r.source)
	if !dl.svc.isUsableSource(r.source, dl.svc.self.Zone) {
		return nil, errNoSource
	}
	ctx, cancel := context.WithCancelCause(ctx) // released with its parent, which ends with the body
	timer := time.AfterFunc(timeout, func() { cancel(errNoTurn) })
	dl.position.setPendingRequest(r.revision, cancel)
	body, err := dl.openFromNode(ctx, blobRequest{node: r.source, off: off, place: dl.position.place, reason: r.reason})
	dl.position.setPendingRequest(r.revision, nil)
	timer.Stop()
	if cause := context.Cause(ctx); cause != nil {
		delete(dl.tried, r.source) // it has not answered
		if err != nil {
			return nil, cause
		}
		dl.position.setNextNeighbour(r.source) // the body will fail, through no fault of its source
	}
	if err != nil {
		cancel(nil)
		return nil, err
	}

	// Until the zone head learns of this source, it may refer other zones to that busy node.
	if dl.size > smallBlobSize {
		dl.position.makeReportDue()
	}
	return body, nil
}

// applyPlan moves a download of p to the source of r. Once bytes flow, only a new revision does that, because a move wastes
// those in transit. A stream from outside the zone stays.
func (dl *download) applyPlan(p *pull, r route) {
	if dl.pull.Load() != p || dl.steering.is(byZoneHeadAfterPlan) || r.steering != byPlan {
		return
	}
	position := &dl.position
	position.mu.Lock()
	defer position.mu.Unlock()
	stream := position.stream
	switch {
	case stream == nil:
		if position.cancelRequest != nil && (r.isUnwanted || position.neighbour != r.source) {
			position.cancelRequest(errReplanned)
		}
	case position.revision != r.revision && !stream.isRemote:
		position.revision = r.revision
		dl.steering.handOver(byPlan)
		isWorthMoving := stream.size-position.offset.Load() >= minMovedBytes || stream.idleTime() >= heartbeatInterval
		if stream.node != r.source && isWorthMoving {
			position.nextNeighbour = r.source
			_ = stream.Body.Close() // the store then calls Next, which opens the new source
		}
	}
}

// keepsOneSource reports whether the download must not try further holders, because other nodes depend on its plan. A new
// pull of several layers does not try them either: it has several sources already, and may soon lead a queue.
func (dl *download) keepsOneSource() bool {
	p := dl.pull.Load()
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.plan.IsCrowd {
		return dl.steering.is(byPlan)
	}
	return p.window.Requests > 1 && time.Since(p.startedAt) < 2*firstRequestsTimeout
}
