package mesh

import (
	"context"
	"sync"
	"time"
)

// lowPriorityHeader is the header of a PUT whose copy no push waits for. Its bytes give way
// to those that clients of the receiver's zone wait for.
const lowPriorityHeader = "Flotilla-Gives-Way"

const (
	// clientBytesPerLowPriorityByte is how many bytes come for clients to each byte that gives way.
	clientBytesPerLowPriorityByte = 8
	// maxLowPriorityCredit bounds what may come at once, after clients were served quickly.
	maxLowPriorityCredit = 64 << 10
	// linkIdleDelay is how long a zone sends nothing for clients until its link counts
	// as free: longer than a round trip by satellite.
	linkIdleDelay = 2 * time.Second
	// lowPriorityPollInterval is how often a body that gives way looks whether it may go on.
	lowPriorityPollInterval = 50 * time.Millisecond
	// clientReportInterval is how often a node tells the limiter what came for its clients, and
	// for how long it relies on there being no clients at other nodes.
	clientReportInterval = 250 * time.Millisecond
)

// linkPriority is the link from one other zone. It needs no rate: what gives way gets a
// share of what comes for clients, however much the link carries. The limiter's
// knows of the clients of all nodes of the zone, since these share the link, that of
// another node of its own. The zero value is ready.
type linkPriority struct {
	mu              sync.Mutex
	lastClientBytes time.Time // when bytes last came for a client
	credit          int64     // bytes that may come without giving way

	unreported    int64     // bytes for clients that the limiter has not heard of
	lastReport    time.Time // when it last heard of some
	zoneIdleUntil time.Time // until then the limiter knows of no clients
}

// recordClientBytes notes n bytes for clients.
func (w *linkPriority) recordClientBytes(n int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastClientBytes = time.Now()
	w.credit = min(w.credit+n/clientBytesPerLowPriorityByte, maxLowPriorityCredit)
}

// hasClientTraffic reports whether clients wait for bytes.
func (w *linkPriority) hasClientTraffic() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastClientBytes) < linkIdleDelay
}

// takeBytesToReport returns how many bytes for clients, n among them, the limiter is to hear of
// now, if any.
func (w *linkPriority) takeBytesToReport(n int64) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	n += w.unreported
	if w.unreported = n; n == 0 || time.Since(w.lastReport) < clientReportInterval {
		return 0
	}
	w.unreported, w.lastReport = 0, time.Now()
	return n
}

// recordLimiterStatus notes whether the limiter knows of clients.
func (w *linkPriority) recordLimiterStatus(busy bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.zoneIdleUntil = time.Time{}
	if !busy {
		w.zoneIdleUntil = time.Now().Add(clientReportInterval)
	}
}

// isZoneKnownIdle reports whether the limiter need not be asked about clients.
func (w *linkPriority) isZoneKnownIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Now().Before(w.zoneIdleUntil)
}

// takeCredit returns how many of n bytes that give way may come now.
func (w *linkPriority) takeCredit(n int64) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.lastClientBytes) >= linkIdleDelay {
		return min(n, maxLowPriorityCredit)
	}
	n = min(n, w.credit)
	w.credit -= n
	return n
}

// waitForCredit waits until some of n bytes may come, and returns how many. held is
// called now and then.
func (w *linkPriority) waitForCredit(ctx context.Context, n int64, onWait func()) (int64, error) {
	for {
		if got := w.takeCredit(n); got > 0 {
			return got, nil
		}
		onWait()
		select {
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		case <-time.After(lowPriorityPollInterval):
		}
	}
}

// reportClientBytes notes that n bytes came from another zone for clients of this node, and has
// the limiter hear of it.
func (b *Blobs) reportClientBytes(ctx context.Context, from string, n int) {
	q := b.linkLimits.forZone(from)
	q.priority.recordClientBytes(int64(n))
	unreported := q.priority.takeBytesToReport(int64(n))
	if unreported == 0 {
		return
	}
	if limiter, _ := b.rateLimiterNode(from); limiter != b.id && !b.shouldSkipLimiter(q, limiter) {
		b.tasks.start(ctx, func(ctx context.Context) {
			// One of an earlier version allows the byte, which does no harm.
			_, _ = b.askLimiterAndRecord(ctx, q, limiter, allowanceRequest{From: from, Cause: CausePull, Bytes: 1, Came: unreported})
		})
	}
}

// grantLowPriority returns how many bytes a node may take now that asks the limiter whether
// other nodes of the zone have clients. It waits as long as grant does.
func (b *Blobs) grantLowPriority(ctx context.Context, q *inboundLink, n int64) int64 {
	ctx, cancel := context.WithTimeout(ctx, b.timeouts.Answer/4)
	defer cancel()
	n, err := q.priority.waitForCredit(ctx, n, func() {})
	if err != nil {
		return 0
	}
	return n
}
