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
	// maxCostlyTrials bounds the trials of a trialRound that take longer than StepEvery. One tester may be slow itself.
	maxCostlyTrials = 2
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
	// The inflow tells whether a node with several downloads is slow, unless it starves all others alike in the only branch.
	isJudgedByInflow := first.inflow == 0 || n.isStarved(first, now) || n.countBranches(now) > 1
	if first.sharesLink && isJudgedByInflow {
		return ""
	}
	if f.parent != first.node && !now.Before(n.failedTrials[f.parent]) && !n.nodes[f.parent].foundSourceBusy {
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
	first  string  // the downloader that they test
	rate   float64 // its trialBaseline at the start, in bytes per second
	trials []trial
	expiry time.Time

	cheapTrials int  // trials that ended within StepEvery
	hasBypass   bool // a trial has shown that first is slow
}

// trial identifies a speed trial within its round.
type trial struct {
	tester string
	chain  *chain
}

// hasBypassed reports whether the round is current and has shown that node is slow.
func (r trialRound) hasBypassed(node string, now time.Time) bool {
	return r.hasBypass && r.first == node && now.Before(r.expiry)
}

// admitTrial reports whether f may test the source of first, and records the trial. The layers of an image share the
// source's link, so a round answers for all chains until the baseline drops. Once a node has proved slow, each
// of its chains needs a trial to bypass it.
func (n *chain) admitTrial(f, first *follower, now time.Time) bool {
	round := n.trialRounds[first.parent]
	baseline := n.trialBaseline(first, now)
	if !now.Before(round.expiry) || trialFactor*baseline < round.rate {
		seconds := min(bytesPerTrialRound/baseline, maxTrialInterval.Seconds())
		interval := max(trialInterval, time.Duration(seconds*float64(time.Second)))
		round = trialRound{first: first.node, rate: baseline, expiry: now.Add(interval), hasBypass: round.hasBypassed(first.node, now)}
	}
	isFull := len(round.trials)-round.cheapTrials >= maxCostlyTrials && !round.hasBypass
	isRepeat := slices.ContainsFunc(round.trials, func(t trial) bool { return t.tester == f.node && (t.chain == n || !round.hasBypass) })
	if isFull || isRepeat || round.first != first.node {
		return false
	}
	round.trials = append(round.trials, trial{tester: f.node, chain: n})
	n.trialRounds[first.parent] = round
	return true
}

// evaluateTrial returns the finished node that f tested, if the trial was fast enough for f to
// bypass the first downloader. Otherwise it returns nil.
func (n *chain) evaluateTrial(f *follower, s Step, now time.Time) *follower {
	if s.Tried == "" {
		return nil
	}
	round, hasRound := n.trialRounds[s.Tried]
	if hasRound && s.Speed*StepEvery.Seconds() >= TrialBytes {
		round.cheapTrials++
		n.trialRounds[s.Tried] = round
	}
	first := n.findFirstDownloader(f, now)
	if first == nil || first.parent != s.Tried || s.Speed <= trialFactor*max(first.rate, first.inflow) {
		n.failedTrials[f.node] = now.Add(trialInterval)
		return nil
	}
	f.foundSourceBusy = s.Speed <= n.trialBaseline(first, now)
	if f.foundSourceBusy { // f may try again as soon as the baseline drops
		return nil
	}
	if round.first == first.node {
		round.hasBypass = true
		n.trialRounds[s.Tried] = round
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
		n.slowUntil[bypassed.node] = now.Add(SlowTTL)
		return nil
	}
	if bypassed.node == f.parent || !bypassed.canServe(f, n.descendants(f), now) {
		return nil
	}
	return bypassed
}
