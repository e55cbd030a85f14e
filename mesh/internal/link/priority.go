package link

import (
	"context"
	"sync"
	"time"
)

// LowPriorityHeader marks a PUT whose copy no push waits for. Its bytes give way to those that
// clients in the receiver's zone wait for.
const LowPriorityHeader = "Flotilla-Gives-Way"

const (
	// clientBytesPerLowPriorityByte is the ratio at which client traffic and low-priority traffic
	// share a link.
	clientBytesPerLowPriorityByte = 8
	// maxLowPriorityCredit limits the low-priority burst that can follow fast client traffic.
	maxLowPriorityCredit = 64 << 10
	// linkIdleDelay is how long a link must carry no client traffic to count as idle. It is longer
	// than a round trip by satellite.
	linkIdleDelay = 2 * time.Second
	// lowPriorityPollInterval is how often a waiting low-priority body checks for credit.
	lowPriorityPollInterval = 50 * time.Millisecond
	// clientReportInterval is how often a node reports its client traffic to the limiter, and how
	// long it caches the answer that other nodes have none.
	clientReportInterval = 250 * time.Millisecond
)

// linkPriority puts client traffic first on the link from one other zone. It needs no configured
// rate: low-priority traffic earns credit in proportion to client traffic, whatever the link's
// speed.
//
// All nodes of a zone share the link, so the limiter's instance counts the client traffic of all of
// them. On other nodes it counts only their own. The zero value is ready to use.
type linkPriority struct {
	mu              sync.Mutex
	lastClientBytes time.Time // when bytes last arrived for a client
	credit          int64     // low-priority bytes that may be received despite client traffic

	unreported    int64     // client bytes not yet reported to the limiter
	lastReport    time.Time // when client bytes were last reported
	zoneIdleUntil time.Time // the limiter's answer that the zone has no client traffic is valid until then
}

// recordClientBytes records n bytes received for clients, which earn low-priority credit.
func (p *linkPriority) recordClientBytes(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastClientBytes = time.Now()
	p.credit = min(p.credit+n/clientBytesPerLowPriorityByte, maxLowPriorityCredit)
}

// hasClientTraffic reports whether bytes arrived for a client within linkIdleDelay.
func (p *linkPriority) hasClientTraffic() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.lastClientBytes) < linkIdleDelay
}

// takeBytesToReport adds n to the unreported client bytes. If a report to the limiter is due, it
// returns them and resets the count; otherwise it returns 0.
func (p *linkPriority) takeBytesToReport(n int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	n += p.unreported
	p.unreported = n
	if n == 0 || time.Since(p.lastReport) < clientReportInterval {
		return 0
	}
	p.unreported = 0
	p.lastReport = time.Now()
	return n
}

// recordLimiterStatus caches the limiter's answer to whether the zone has client traffic.
func (p *linkPriority) recordLimiterStatus(busy bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.zoneIdleUntil = time.Time{}
	if !busy {
		p.zoneIdleUntil = time.Now().Add(clientReportInterval)
	}
}

// isZoneKnownIdle reports whether the limiter has recently said that the zone has no client traffic.
func (p *linkPriority) isZoneKnownIdle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.zoneIdleUntil)
}

// takeCredit returns how many of n low-priority bytes may be received now, without waiting.
func (p *linkPriority) takeCredit(n int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.lastClientBytes) >= linkIdleDelay {
		return min(n, maxLowPriorityCredit)
	}
	n = min(n, p.credit)
	p.credit -= n
	return n
}

// waitForCredit waits until up to n low-priority bytes may be received, and returns how many. It
// calls onWait periodically.
func (p *linkPriority) waitForCredit(ctx context.Context, n int64, onWait func()) (int64, error) {
	for {
		if got := p.takeCredit(n); got > 0 {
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

// reportClientBytes records n bytes received from another zone for this node's clients, and
// periodically reports the total to the limiter in the background.
func (l *Links) reportClientBytes(ctx context.Context, from string, n int) {
	link := l.forZone(from)
	link.priority.recordClientBytes(int64(n))
	unreported := link.priority.takeBytesToReport(int64(n))
	if unreported == 0 {
		return
	}
	if limiter, _ := l.rateLimiterNode(from); limiter != l.self.ID && !l.shouldSkipLimiter(link, limiter) {
		l.self.Tasks.Start(ctx, func(ctx context.Context) {
			_, _ = l.askLimiterAndRecord(ctx, link, limiter, allowanceRequest{From: from, Cause: CausePull, Bytes: 1, Came: unreported})
		})
	}
}

// grantLowPriority returns how many of n low-priority bytes another node may receive, given the client
// traffic of the whole zone. It runs on the limiter node, and returns 0 if no credit becomes available within
// a short wait.
func (l *Links) grantLowPriority(ctx context.Context, link *inboundLink, n int64) int64 {
	ctx, cancel := context.WithTimeout(ctx, l.self.Timeouts.Answer/4)
	defer cancel()
	n, err := link.priority.waitForCredit(ctx, n, func() {})
	if err != nil {
		return 0
	}
	return n
}
