package line

import "time"

// TCP divides a link unevenly among the layers of an image, and starves single connections for seconds. So the rate of
// one download says little about a node that has others. What the node receives in all, its inflow, does.

// minLayerLag is the fewest bytes by which a node must trail its parent in one layer to count as lagging.
const minLayerLag = 128 << 10

// isWellFed reports whether f shares its link among downloads, and is not known to be slow in their sum. Moving it or its
// child could then only take bandwidth from other layers or nodes.
func (n *chain) isWellFed(f *follower, now time.Time) bool {
	return f.sharesLink && !n.isStarved(f, now)
}

// isStarved reports whether f shares its link among downloads, and receives much less in all than another node lately has.
func (n *chain) isStarved(f *follower, now time.Time) bool {
	if !f.sharesLink || f.inflow == 0 {
		return false
	}
	for _, o := range n.nodes {
		if o.inflow > slowFactor*f.inflow && now.Sub(o.lastSeen) < SlowTTL {
			return true
		}
	}
	return false
}

// lagsInAllLayers reports whether f is starved although parent has bytes ready. Its lag in one layer is then only that
// layer's share of slowGap.
func (n *chain) lagsInAllLayers(f, parent *follower, now time.Time) bool {
	if !n.isStarved(f, now) {
		return false
	}
	lag := parent.estimatedOffset(now) - f.estimatedOffset(now)
	return parent.done || (slowFactor*f.inflow < parent.inflow && float64(lag)*parent.inflow > slowGap*parent.rate && lag > minLayerLag)
}
