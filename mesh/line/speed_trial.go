package line

import (
	"slices"
	"time"
)

const (
	// TrialBytes is the size of a speed trial. It is large enough to outlast a connection's first
	// round trips, and small compared to the possible gain.
	TrialBytes = 128 << 10
	// trialFactor is how many times faster than the chain a trial must be to cause a move.
	trialFactor = 2
	// trialInterval is the minimum time between two speed trials of one node, and the shortest trialRound.
	trialInterval = 10 * time.Second
	// A trial takes its bytes from the chain's source, so a slow chain first advances by bytesPerTrialRound, unless that takes
	// longer than maxTrialInterval.
	bytesPerTrialRound = 256 * TrialBytes
	maxTrialInterval   = time.Minute
)

// findFirstDownloader returns the ancestor of f that downloads directly from a finished node. It
// returns nil if there is none within a few hops, or if its rate is not reliable yet.
func (n *chain) findFirstDownloader(f *follower, now time.Time) *follower {
	for range maxSlowLinkMoves {
		first := n.nodes[f.parent]
		if first == nil || first.done || !first.isActive(now) {
			return nil
		}
		if parent := n.nodes[first.parent]; parent != nil && parent.done {
			if first.offset < TrialBytes || first.rate == 0 || now.Sub(first.lastMoved) < 4*StepEvery {
				return nil
			}
			return first
		}
		f = first
	}
	return nil
}

// startTrial returns a finished node against which f should run a speed trial, or "".
//
// A slow node directly behind a finished one delays the whole chain. Reports cannot reveal that,
// because a finished node has no rate to compare with. So the slow node's child tests the finished
// node. If that fails, the grandchild tests it too, since both may be slow. In a healthy chain no
// node moves, because a trial over a saturated link is slower than the chain.
func (n *chain) startTrial(f *follower, now time.Time) string {
	first := n.findFirstDownloader(f, now)
	if first == nil || now.Before(n.failedTrials[f.node]) {
		return ""
	}
	if f.parent != first.node && !now.Before(n.failedTrials[f.parent]) {
		return ""
	}
	if n.countChildren(f, 0, now)[f.parent] > 0 { // sharing a parent halves f's rate
		return ""
	}
	if f.isAvoiding(first.parent, now) || !n.nodes[first.parent].isActive(now) {
		return ""
	}
	if size := n.nodes[first.parent].offset; size > 0 && size-first.estimatedOffset(now) < slowGap { // too late to gain anything
		return ""
	}
	if !n.admitTrial(f, first, now) {
		return ""
	}
	return first.parent
}

// trialRound holds the recent speed trials against one finished node, whatever their blobs.
type trialRound struct {
	first   string  // the downloader that they test
	rate    float64 // its rate at the start, in bytes per second
	testers []string
	expiry  time.Time
}

// admitTrial reports whether f may test the source of first, and records the trial. The layers of an image share the
// source's link, so a round answers for all chains that are about as fast.
func (n *chain) admitTrial(f, first *follower, now time.Time) bool {
	round := n.trialRounds[first.parent]
	if !now.Before(round.expiry) || trialFactor*first.rate < round.rate {
		seconds := min(bytesPerTrialRound/first.rate, maxTrialInterval.Seconds())
		interval := max(trialInterval, time.Duration(seconds*float64(time.Second)))
		round = trialRound{first: first.node, rate: first.rate, expiry: now.Add(interval)}
	}
	if round.first != first.node || slices.Contains(round.testers, f.node) {
		return false
	}
	round.testers = append(round.testers, f.node)
	n.trialRounds[first.parent] = round
	return true
}

// evaluateTrial returns the finished node that f tested, if the trial was fast enough for f to
// bypass the first downloader. Otherwise it returns nil.
func (n *chain) evaluateTrial(f *follower, s Step, now time.Time) *follower {
	if s.Tried == "" {
		return nil
	}
	first := n.findFirstDownloader(f, now)
	if first == nil || first.parent != s.Tried || s.Speed <= trialFactor*first.rate {
		n.failedTrials[f.node] = now.Add(trialInterval)
		return nil
	}
	f.bypassed = first.node
	return n.nodes[s.Tried]
}

// confirmOrRevertBypass checks whether bypassing a node has helped f, once f's rate has been measured again.
// If f is now much faster than the bypassed node, it marks that node as slow and returns nil. Otherwise it
// returns the bypassed node as f's new parent, provided that the node can still serve f.
func (n *chain) confirmOrRevertBypass(f *follower, now time.Time) *follower {
	bypassed := n.nodes[f.bypassed]
	if bypassed == nil || now.Sub(f.lastMoved) < 2*StepEvery {
		return nil
	}
	f.bypassed = ""
	if f.rate > trialFactor*bypassed.rate {
		n.slowUntil[bypassed.node] = now.Add(slowTTL)
		return nil
	}
	if bypassed.node == f.parent || !bypassed.canServe(f, n.descendants(f), now) {
		return nil
	}
	return bypassed
}
