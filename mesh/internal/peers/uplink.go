package peers

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A late copy has a slow receiver, or it fills the sender's uplink. A copy to another node cures the first, and makes
// the second worse. To tell them apart, the sender tests whether another node accepts bytes much faster than all
// running copies deliver them.

const (
	// uplinkProbeCost sizes a probe: it has as many bytes as the copies deliver in this time.
	uplinkProbeCost = 100 * time.Millisecond
	// confirmingProbeCost sizes the probe that follows a fast one. A shaper saves up what the copies leave unused, and may
	// pass all of a short probe at once.
	confirmingProbeCost = 600 * time.Millisecond
	// spareUplinkFactor is the speed that a probe must reach, as a multiple of that of all copies together.
	spareUplinkFactor = 2
	// fullUplinkTTL is how long a failed probe is not repeated, unless the copies slow down by slowdownFactor. A healthy
	// receiver may halve their rate when it begins to relay, because its acknowledgements then share a full link.
	fullUplinkTTL  = 5 * time.Second
	slowdownFactor = 3
)

// uplink measures the bodies that this node sends within its zone.
type uplink struct {
	delivered atomic.Int64 // bytes that receivers have acknowledged

	turn      chan struct{} // capacity 1; held during a probe, and guards the fields below
	spareAt   time.Time     // end of the last probe that was fast enough
	spareRate float64       // rate of the copies before that probe, in bytes per second
	fullAt    time.Time     // end of the last probe that was not
	fullRate  float64       // highest rate of the copies since fullAt, in bytes per second
}

// UplinkSample is the start of a period that HasSpareUplink judges.
type UplinkSample struct {
	at        time.Time
	delivered int64
}

// SampleUplink starts a period.
func (c *Client) SampleUplink() UplinkSample {
	return UplinkSample{at: time.Now(), delivered: c.uplink.delivered.Load()}
}

// HasSpareUplink reports whether the copies in this zone have left most of this node's uplink unused since the sample,
// which must lie in the past. It may probe a node of the zone that is not among receivers. Concurrent calls share a probe.
func (c *Client) HasSpareUplink(ctx context.Context, since UplinkSample, receivers []ring.Node) bool {
	u := &c.uplink
	rate := float64(u.delivered.Load()-since.delivered) / time.Since(since.at).Seconds()
	select {
	case u.turn <- struct{}{}:
		defer func() { <-u.turn }()
	case <-ctx.Done():
		return false
	}
	if u.spareAt.After(since.at) && rate <= u.spareRate*spareUplinkFactor { // a brief pause says nothing about a longer period
		return true
	}
	if time.Since(u.fullAt) < fullUplinkTTL && rate*slowdownFactor > u.fullRate {
		u.fullRate = max(u.fullRate, rate)
		return false
	}
	node, ok := c.connectToAnyPeer(ctx, receivers)
	if !ok {
		return false
	}
	if c.probeUplink(ctx, node, rate, uplinkProbeCost) && c.probeUplink(ctx, node, rate, confirmingProbeCost) {
		u.spareAt = time.Now()
		u.spareRate = rate
		return true
	}
	if ctx.Err() == nil {
		u.fullAt = time.Now()
		u.fullRate = rate
	}
	return false
}

// connectToAnyPeer pings a random node of this zone, so that a handshake does not count against the probe.
func (c *Client) connectToAnyPeer(ctx context.Context, except []ring.Node) (node string, ok bool) {
	nodes := slices.DeleteFunc(c.ZonePeers(), func(n ring.Node) bool { return ContainsNode(except, n.ID) })
	if len(nodes) == 0 {
		return "", false
	}
	node = nodes[rand.IntN(len(nodes))].ID
	ctx, cancel := context.WithTimeout(ctx, ProbeTimeout)
	defer cancel()
	return node, c.Ping(ctx, node) == nil
}

// probeUplink reports whether node accepts bytes at spareUplinkFactor times rate, which is in bytes per second. A
// refusal counts too, because a needless copy does less harm than a push that waits.
func (c *Client) probeUplink(ctx context.Context, node string, rate float64, cost time.Duration) bool {
	size := min(max(rate*cost.Seconds(), MinSpeedProbeSize), maxUplinkProbeSize)
	seconds := min(size/max(rate*spareUplinkFactor, 1), ProbeTimeout.Seconds())
	ctx, cancel := context.WithTimeout(ctx, time.Duration(seconds*float64(time.Second)))
	defer cancel()
	return c.sendProbe(ctx, node, int(size))
}
