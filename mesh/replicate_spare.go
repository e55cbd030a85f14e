package mesh

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// spareDelayRoundTrips is how long a spare copy waits at most, in round trips to its own zone. That is what the first copy
// needs on an equal link: the handshakes of TCP and TLS, and a slow start.
const spareDelayRoundTrips = 2 + slowStartRoundTrips

// spareCopies orders the copies of a job's small blob. One other zone confirms the blob, so the copies for the rest are
// spare. They follow the first, so that each link begins with its share of what the job waits for, and not with all of it.
type spareCopies struct {
	firstZone string
	began     time.Time
	released  chan struct{} // closed once a copy to firstZone has ended
	release   func()        // closes released; may be called again
}

// planSpareCopies returns nil if all copies are to start at once.
func (c *confirmation) planSpareCopies(ctx context.Context) *spareCopies {
	zones := c.listConfirmingZones(ctx)
	if len(zones) < 2 {
		return nil
	}

	released := make(chan struct{})
	return &spareCopies{
		firstZone: c.b.linkQueues.FindLeastBusy(zones),
		began:     time.Now(),
		released:  released,
		release:   sync.OnceFunc(func() { close(released) }),
	}
}

// listConfirmingZones returns the other zones whose copy takes a shared connection, and would complete the quorum alone.
func (c *confirmation) listConfirmingZones(ctx context.Context) (zones []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.needsRemoteCopy.Load() {
		return nil
	}

	local := c.expectedHolders(func(n ring.Node) bool { return n.Zone == c.b.self.Zone })
	for _, lane := range c.lanes {
		n := lane[0]
		isResponsive := c.transferTo(n).state == copySending && !c.b.silentZones.Has(n.Zone)
		completesQuorum := c.quorum.Missing(append(slices.Clip(local), n)) == 0
		if isResponsive && completesQuorum && c.sharesConnection(ctx, n) {
			zones = append(zones, n.Zone)
		}
	}
	return zones
}

// sharesConnection reports whether the copy for n is one of a job's small ones, which take a shared connection.
func (p *placement) sharesConnection(ctx context.Context, n ring.Node) bool {
	return p.size > 0 && p.size <= download.TinyBlobSize && p.b.peers.SharesConnections(ctx, n.ID)
}

// scheduleCopy holds a spare copy for zone back until the first copy has ended, or is late. isAwaited reports whether the
// copy has the priority of one that a push waits for. The caller must call finish when the copy has ended.
func (p *placement) scheduleCopy(ctx context.Context, zone string) (isAwaited func() bool, finish func()) {
	switch {
	case p.spares == nil:
		return p.isPushWaitingForRemote, func() {}
	case p.spares.firstZone == zone:
		return p.isPushWaitingForRemote, p.spares.release
	}

	delay := spareDelayRoundTrips * p.b.links.FindRoundTrip(zone)
	select {
	case <-p.spares.released:
	case <-time.After(delay - time.Since(p.spares.began)):
	case <-ctx.Done():
	}

	// The copy keeps its priority for a while. As background work, it would take two round trips, and fall behind
	// in a long job.
	deadline := time.Now().Add(delay)
	isAwaited = func() bool { return p.isPushWaitingForRemote() || time.Now().Before(deadline) }
	return isAwaited, func() {}
}
