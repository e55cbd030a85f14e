package line

import "time"

// minLagTime is how long a stream must be slower than the others of its source before its receiver is suspected.
// On a saturated link, TCP starves single connections for a few seconds.
const minLagTime = 5 * time.Second

// measureOtherStreams returns the total and the highest rate at which the parent of f sent other blobs while f's rate
// was measured, in bytes per second.
func (n *chain) measureOtherStreams(f *follower, now time.Time) (total, fastest float64) {
	for _, other := range n.allChains {
		if other == n || now.Sub(other.lastUsed) >= 2*silenceTimeout {
			continue
		}
		for _, o := range other.nodes {
			hadFinished := o.done && o.lastSeen.Before(f.sampleStart)
			if o.parent == f.parent && o.isActive(now) && !hadFinished {
				total += o.rate
				fastest = max(fastest, o.rate)
			}
		}
	}
	return total, fastest
}

// updateLag records since when f, which has just reported, has been much slower than another stream of its finished parent.
func (n *chain) updateLag(f *follower, now time.Time) {
	var fastest float64
	if parent := n.nodes[f.parent]; parent != nil && parent.done {
		_, fastest = n.measureOtherStreams(f, now)
	}
	switch {
	case slowFactor*f.rate >= fastest:
		f.laggingSince = time.Time{}
	case f.laggingSince.IsZero():
		f.laggingSince = now
	}
}

// trialBaseline returns the rate that a speed trial against the parent of first must exceed. That is all that the
// parent sends: if other layers fill its link, a bypass only makes it send one layer twice. A node that stays slow, or has
// proved slow, is judged by its own rate, so that a busy source does not hide it.
func (n *chain) trialBaseline(first *follower, now time.Time) float64 {
	staysSlow := !first.laggingSince.IsZero() && first.lastSeen.Sub(first.laggingSince) >= minLagTime
	if staysSlow || now.Before(n.slowUntil[first.node]) || n.trialRounds[first.parent].hasBypassed(first.node, now) {
		return first.rate
	}
	others, _ := n.measureOtherStreams(first, now)
	return first.rate + others
}
