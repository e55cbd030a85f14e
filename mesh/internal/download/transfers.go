package download

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// inboundTransfers tracks the streams that this node is receiving. The zero value is ready to use.
type inboundTransfers struct {
	remote linkqueue.Meter // rate of all streams from outside the zone
	all    linkqueue.Meter // rate of all streams
	total  atomic.Int64    // bytes of all streams

	mu     sync.Mutex
	active map[*sourceStream]struct{} // at most one stream per download
}

func (in *inboundTransfers) add(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.active == nil {
		in.active = map[*sourceStream]struct{}{}
	}
	in.active[src] = struct{}{}
	if len(in.active) > 1 {
		for stream := range in.active {
			stream.dl.sharesLink.Store(true)
		}
	}
}

// RemoteRate returns the bytes per second that arrive from outside the zone, or 0 if no download is
// running.
func (svc *Service) RemoteRate() int64 {
	in := &svc.inbound
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.active) == 0 {
		return 0
	}
	return in.remote.Rate(time.Now())
}

func (in *inboundTransfers) remove(src *sourceStream) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.active, src)
}

// isReceivingFrom reports whether a stream from node has lately delivered bytes.
func (in *inboundTransfers) isReceivingFrom(node string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	for src := range in.active {
		if src.node == node && src.hasDelivered.Load() && src.idleTime() < 2*heartbeatInterval {
			return true
		}
	}
	return false
}

// An inflowMeter measures over inflowWindow, or over half of it once that has minInflowBytes.
const (
	inflowWindow   = 450 * time.Millisecond
	minInflowBytes = 640 << 10
)

// inflowMeter measures how fast a node receives while it has a stream. The zero value is ready to use.
type inflowMeter struct{ samples []inflowSample }

type inflowSample struct {
	at    time.Time
	total int64
}

// measureRate takes a sample, and returns a value for plan.Report.Inflow.
func (m *inflowMeter) measureRate(in *inboundTransfers, now time.Time) int64 {
	in.mu.Lock()
	hasStream := len(in.active) > 0
	in.mu.Unlock()
	if !hasStream {
		m.samples = nil
		return 0
	}
	total := in.total.Load()
	m.samples = append(m.samples, inflowSample{at: now, total: total})
	isLongEnough := func(start inflowSample) bool {
		elapsed := now.Sub(start.at)
		return elapsed >= inflowWindow || (elapsed >= inflowWindow/2 && total-start.total >= minInflowBytes)
	}
	for len(m.samples) > 1 && isLongEnough(m.samples[1]) {
		m.samples = m.samples[1:]
	}
	start := m.samples[0]
	if !isLongEnough(start) {
		return 0
	}
	return max(plan.StalledInflow, int64(float64(total-start.total)/now.Sub(start.at).Seconds()))
}

// Transfers returns the transfers that this node is receiving, in no order.
func (svc *Service) Transfers() []reconcile.Transfer {
	svc.inbound.mu.Lock()
	streams := slices.Collect(maps.Keys(svc.inbound.active))
	svc.inbound.mu.Unlock()
	list := make([]reconcile.Transfer, 0, len(streams))
	for _, src := range streams {
		delta, _ := svc.deltas.ProgressOf(src.dl.digest)
		received := src.dl.position.offset.Load()
		if f := src.dl.fetcher.Load(); f != nil {
			received = max(received, f.received.Load())
		}
		list = append(list, reconcile.Transfer{
			Digest: src.dl.digest, From: src.node, To: svc.self.ID, Repair: src.dl.startsInBackground(),
			Received: min(received, src.size), Size: src.size, Rate: src.meter.Rate(time.Now()),
			IsBackground: src.dl.hasNoClient(), DeltaStage: delta.Stage, DeltaPercent: delta.Percent,
		})
	}
	return list
}

// hasNoClient reports whether the download is background work. The stream of an import does not tell, because the
// upstreams have their own limits for such work.
func (dl *download) hasNoClient() bool {
	if dl.isImport() {
		return dl.HasTimeToSpare()
	}
	return dl.isInBackground()
}

// IsReceiving reports whether the download of d makes progress: its source has sent bytes within Patience.Link,
// or shows that it computes a delta or is throttled.
func (svc *Service) IsReceiving(d digest.Digest) bool {
	svc.inbound.mu.Lock()
	streams := slices.Collect(maps.Keys(svc.inbound.active))
	svc.inbound.mu.Unlock()
	return slices.ContainsFunc(streams, func(src *sourceStream) bool {
		isFlowing := src.hasDelivered.Load() && src.idleTime() < svc.self.Timeouts.Link
		return src.dl.digest == d && (isFlowing || src.isIdleButAlive())
	})
}

// IsRunning reports whether this node has a download of d that others can follow.
func (svc *Service) IsRunning(d digest.Digest) bool { return svc.chains.lookup(d) != nil }

// ReceivedBytes returns how far the running download of d has come.
func (svc *Service) ReceivedBytes(d digest.Digest) int64 { return svc.localProgress(d).At }
