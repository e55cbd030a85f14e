package line

import (
	"cmp"
	"maps"
	"time"
)

const (
	// slowGap is how many bytes a node must lag behind its parent to count as slow. It exceeds what
	// buffers can hold.
	slowGap = 1 << 20
	// slowFactor is how many times slower than another node a slow node is.
	slowFactor = 3
	// bypassFactor is how many times faster than its former parent a node must be for the bypass to last.
	bypassFactor = 2
	// parentConfirmDelay is how long a node that shares its link must report one parent to count as its child.
	parentConfirmDelay = 5 * StepEvery
	// minSlowReports is the number of consecutive reports in which a parent must look slow, because
	// rates fluctuate.
	minSlowReports = 2
	// maxSlowLinkMoves limits how often a node is moved away from a parent that has data for it.
	// After that, the node itself is assumed to be slow.
	maxSlowLinkMoves = 2
	// reportsEndDelay is how late a report must be for its download to count as over.
	reportsEndDelay = 6 * StepEvery
	// SlowTTL is how long a slow node stays the last choice as a parent. The mark applies to all
	// chains, because an image has many blobs.
	SlowTTL = time.Minute
)

// countChildren returns the number of downloading children of each node. It ignores f, and children
// with fewer than minOffset bytes.
func (n *chain) countChildren(f *follower, minOffset int64, now time.Time) map[string]int {
	children := map[string]int{}
	for _, o := range n.nodes {
		if o != f && !o.done && o.isActive(now) && o.estimatedOffset(now) >= minOffset {
			children[o.parent]++
		}
	}
	return children
}

// chooseParent returns the best parent among the nodes strictly ahead of f, or nil. children is the
// result of countChildren. In order of priority, it prefers a node that is not slow, has fewer
// children, has a better role (see rankAsSource), and has been assigned less often, so that no link
// carries the blob twice while another is idle. Ties go to the node with the
// fewest hops from a complete copy, then to the one with the most bytes.
//
// A node that begins alone prefers the owners: no comparison could show that an earlier puller is slow.
func (n *chain) chooseParent(f *follower, children map[string]int, head string, now time.Time) *follower {
	return n.chooseParentAmong(n.nodes, f, children, head, now)
}

func (n *chain) chooseParentAmong(candidates map[string]*follower, f *follower, children map[string]int, head string, now time.Time) *follower {
	descendants := n.descendants(f)
	hops := map[*follower]int{}
	beginsAlone := f.offset == 0 && n.isAlone(f, now)
	isAvoided := func(c *follower) bool { return beginsAlone && c.rankAsSource(head) == puller }
	var best *follower
	for _, c := range candidates {
		if !c.canServe(f, descendants, now) {
			continue
		}
		if best == nil {
			best = c
			continue
		}
		order := cmp.Or(
			falseFirst(now.Before(n.slowUntil[c.node]), now.Before(n.slowUntil[best.node])),
			falseFirst(isAvoided(c), isAvoided(best)),
			cmp.Compare(children[c.node], children[best.node]),
			cmp.Compare(c.rankAsSource(head), best.rankAsSource(head)),
			cmp.Compare(c.timesAssigned, best.timesAssigned),
		)
		if order == 0 { // counting hops is slow
			order = cmp.Or(cmp.Compare(n.countHops(c, hops), n.countHops(best, hops)), -cmp.Compare(c.offset, best.offset), -cmp.Compare(c.place, best.place))
		}
		if order < 0 {
			best = c
		}
	}
	return best
}

// chooseParentForFetcher returns the node for which f should give up its stream from outside the zone, or nil. If that node
// turns out to be behind, the bytes in transit cross the link again. So a relay must have reported more bytes than f. For
// a second fetcher the estimate is enough, because all its bytes cross twice.
func (n *chain) chooseParentForFetcher(f *follower, head string, now time.Time) *follower {
	candidates := maps.Clone(n.nodes)
	maps.DeleteFunc(candidates, func(_ string, c *follower) bool {
		isRelay := c.parent != "" && !c.done
		return isRelay && f.offset > 0 && c.offset <= f.offset
	})
	return n.chooseParentAmong(candidates, f, n.countChildren(f, 0, now), head, now)
}

// isAlone reports whether no node but f is downloading. The end of a small download shows only in that its reports stop.
func (n *chain) isAlone(f *follower, now time.Time) bool {
	for _, o := range n.nodes {
		hasEnded := o.done || (o.offset > 0 && now.Sub(o.lastSeen) >= reportsEndDelay+o.reportDelay)
		if o != f && !hasEnded && o.isActive(now) {
			return false
		}
	}
	return true
}

// sourceRank orders the candidates for a parent by their role, the best first.
type sourceRank int

const (
	// Each owner sends a blob once, which shortens the chain. The head is first, because it has just answered.
	unusedHead sourceRank = iota
	unusedOwner
	puller
	// After that, an owner is the last choice, because it may have other layers to send.
	usedOwner
)

func (c *follower) rankAsSource(head string) sourceRank {
	switch {
	case c.node != head && !c.isOwner:
		return puller
	case c.timesAssigned > 0 || c.wasParent || !c.done:
		return usedOwner
	case c.isOwner:
		return unusedOwner
	}
	return unusedHead
}

// countHops returns how many downloads the blob passes to reach f, including f's own. known holds the earlier
// results, so that counting all nodes of a chain takes linear time.
func (n *chain) countHops(f *follower, known map[*follower]int) int {
	if f == nil || f.done {
		return 0
	}
	if hops, isKnown := known[f]; isKnown {
		return hops
	}
	known[f] = len(n.nodes) // the result for a cycle, which stale reports may form
	known[f] = min(1+n.countHops(n.nodes[f.parent], known), len(n.nodes))
	return known[f]
}

// chooseIdleParent returns the best parent for f among the nodes ahead of it. It returns nil if there is
// none, or if the best node is slow, has children, or is already f's parent.
func (n *chain) chooseIdleParent(f *follower, children map[string]int, head string, now time.Time) *follower {
	to := n.chooseParent(f, children, head, now)
	if to == nil || to.node == f.parent || now.Before(n.slowUntil[to.node]) || children[to.node] > 0 {
		return nil
	}
	return to
}

// isFetchingExternally reports whether f is getting the blob from outside the zone: it has made
// progress or started recently, or its source is alive but idle.
func (f *follower) isFetchingExternally(now time.Time) bool {
	return f.parent == "" && !f.isWaiting && !f.done && (f.isSourceIdle || now.Sub(f.fetchStarted) < silenceTimeout || now.Sub(f.lastProgress) < silenceTimeout)
}

// isZoneStalled reports whether f's lack of progress affects the whole zone: the node that fetches
// from outside is waiting for its source, and no node is far ahead of f.
func (n *chain) isZoneStalled(f *follower, now time.Time) bool {
	idle := false
	for _, o := range n.nodes {
		switch {
		case o == f || !o.isActive(now):
		case o.done || o.offset-f.offset > slowGap:
			return false
		default:
			idle = idle || (o.isSourceIdle && o.isFetchingExternally(now))
		}
	}
	return idle
}

// shouldWaitForFetcher reports whether f should leave the fetch from outside the zone to another
// node that has at least as many bytes. A fetcher without progress yields to the node that has
// waited longest, because that node may reach a source that the fetcher cannot.
func (n *chain) shouldWaitForFetcher(f *follower, now time.Time) bool {
	if f.offset == 0 {
		return false
	}
	descendants := n.descendants(f)
	for _, o := range n.nodes {
		if o.parent != "" || o.offset < f.offset || o.done || now.Sub(o.lastSeen) >= silenceTimeout || descendants[o.node] {
			continue
		}
		if o.isFetchingExternally(now) || (!f.isFetchingExternally(now) && o.fetchStarted.Before(f.fetchStarted)) {
			return true
		}
	}
	return false
}

// chooseNewParent returns the parent that f should switch to after its report s, or nil to keep the
// current one.
func (n *chain) chooseNewParent(f *follower, s Step, head string, now time.Time) *follower {
	if to := n.confirmOrRevertBypass(f, now); to != nil {
		return to
	}
	if s.FromIsSlow && n.nodes[f.parent] != nil {
		n.slowUntil[f.parent] = now.Add(SlowTTL)
		if to := n.chooseIdleParent(f, n.countChildren(f, 0, now), head, now); to != nil {
			return to
		}
	}
	return n.findBetterParent(f, head, now)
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
	if f.rate > bypassFactor*bypassed.rate {
		n.slowUntil[bypassed.node] = now.Add(SlowTTL)
		return nil
	}
	if bypassed.node == f.parent || !bypassed.canServe(f, n.descendants(f), now) {
		return nil
	}
	return bypassed
}

// findBetterParent returns a better parent for f, or nil:
//   - If f fetches from outside the zone: see chooseParentForFetcher.
//   - If f's parent has other children: a node without children, or one whose children all lag
//     behind f and could download from f. Over time, slow nodes end up last in the chain.
//   - If f's parent is slow: see grandparentIfParentIsSlow and idleParentIfLinkIsSlow.
func (n *chain) findBetterParent(f *follower, head string, now time.Time) *follower {
	if f.parent == "" {
		return n.chooseParentForFetcher(f, head, now)
	}
	parent := n.nodes[f.parent]
	if parent == nil || now.Sub(f.lastMoved) < 2*StepEvery || f.rate == 0 {
		return nil
	}
	if n.sharesParent(f, now) {
		if to := n.chooseIdleParent(f, n.countChildren(f, f.offset, now), head, now); to != nil && to.node != head {
			return to
		}
	}
	if now.Sub(parent.lastMoved) < 2*StepEvery { // the measured rates still reflect the previous source
		return nil
	}
	to := n.grandparentIfParentIsSlow(f, parent, now)
	slowLink := to == nil
	if slowLink {
		to = n.idleParentIfLinkIsSlow(f, parent, head, now)
	}
	if to == nil {
		f.slowReports = 0
		return nil
	}
	f.slowReports++
	if f.slowReports < minSlowReports {
		return nil
	}
	f.slowReports = 0
	switch {
	case slowLink:
		f.slowLinkMoves++
		f.avoid(parent.node, now.Add(chainTTL))
	case n.isStarved(parent, now): // its inflow is proof, so the bypass needs no confirmation
		n.slowUntil[parent.node] = now.Add(SlowTTL)
	default:
		f.bypassed = parent.node
	}
	return to
}

// sharesParent reports whether the parent of f has another child. On a link that is full of other layers, reports
// arrive late, so a child must have confirmed its parent.
func (n *chain) sharesParent(f *follower, now time.Time) bool {
	for _, o := range n.nodes {
		isConfirmed := !f.sharesLink || o.lastSeen.Sub(o.parentSince) >= parentConfirmDelay
		if o != f && o.parent == f.parent && !o.done && o.isActive(now) && isConfirmed {
			return true
		}
	}
	return false
}

// grandparentIfParentIsSlow returns f's grandparent if the parent lags behind it in all layers, or downloads this one much
// slower while f has nearly caught up. Otherwise it returns nil.
func (n *chain) grandparentIfParentIsSlow(f, parent *follower, now time.Time) *follower {
	grandparent := n.nodes[parent.parent]
	if parent.done || grandparent == nil || n.isWellFed(parent, now) || !grandparent.canServe(f, n.descendants(f), now) {
		return nil
	}
	if n.lagsInAllLayers(parent, grandparent, now) {
		return grandparent
	}
	if grandparent.done || parent.rate == 0 || slowFactor*parent.rate >= grandparent.rate {
		return nil
	}
	behind := parent.estimatedOffset(now) - f.estimatedOffset(now)
	if gap := grandparent.estimatedOffset(now) - parent.estimatedOffset(now); gap < slowGap || gap < 4*behind {
		return nil
	}
	return grandparent
}

// idleParentIfLinkIsSlow returns an idle parent for f if the current one has data ready, but f receives it
// much slower than another node downloads. Otherwise it returns nil.
func (n *chain) idleParentIfLinkIsSlow(f, parent *follower, head string, now time.Time) *follower {
	if (!parent.done && parent.estimatedOffset(now)-f.estimatedOffset(now) < slowGap) || f.slowLinkMoves >= maxSlowLinkMoves {
		return nil
	}
	if n.isWellFed(f, now) {
		return nil
	}
	for _, o := range n.nodes {
		if slowFactor*f.rate < o.rate {
			return n.chooseIdleParent(f, n.countChildren(f, 0, now), head, now)
		}
	}
	return nil
}

// estimatedOffset extrapolates f's offset from its last report and its rate.
func (f *follower) estimatedOffset(now time.Time) int64 {
	if f.done {
		return f.offset
	}
	return f.offset + int64(f.rate*min(now.Sub(f.lastSeen), 2*StepEvery+f.reportDelay).Seconds())
}

// canServe reports whether c may become the parent of f. descendants is the result of
// chain.descendants for f.
func (c *follower) canServe(f *follower, descendants map[string]bool, now time.Time) bool {
	return !f.isAvoiding(c.node, now) && !descendants[c.node] && c.isActive(now) && c.isAheadOf(f, now)
}

// isAheadOf reports whether f, which has just reported its offset, may wait for data from c. The
// package comment of download proves that this rule cannot deadlock. The parent of a parent that f just
// left has at least as many bytes as f.
func (c *follower) isAheadOf(f *follower, now time.Time) bool {
	return c.done || c.estimatedOffset(now) > f.offset || (f.offset == 0 && c.place < f.place) || c.node == f.formerGrandparent
}

// descendants returns a map that is true for f and for every node that downloads from f, directly or
// indirectly. None of these nodes can stay ahead of f.
func (n *chain) descendants(f *follower) map[string]bool {
	isDescendant := map[string]bool{f.node: true}
	for _, o := range n.nodes {
		var path []string
		for o != nil && !o.done {
			if _, known := isDescendant[o.node]; known {
				break
			}
			isDescendant[o.node] = false // provisional; also ends the walk if stale reports form a cycle
			path = append(path, o.node)
			o = n.nodes[o.parent]
		}
		if o != nil && isDescendant[o.node] {
			for _, node := range path {
				isDescendant[node] = true
			}
		}
	}
	return isDescendant
}

// falseFirst compares two booleans so that false sorts before true.
func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
