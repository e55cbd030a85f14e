package plan

import (
	"slices"
	"time"
)

// A member lags if it receives much less than another does, although its source has bytes ready. Either of the two may be
// slow, so the member runs a trial against a third node. Nothing lags visibly if the first link of the queue is slow, so a
// member near the front also runs a trial now and then. A node that is frozen, or whose link is clogged, cannot even
// report. It is moved as soon as its successor starves.

const (
	// ReportInterval is the shortest time between two periodic reports of a node.
	ReportInterval = 250 * time.Millisecond
	// maxReportDelay bounds how late a node learns of a new plan.
	maxReportDelay = 2 * time.Second
	// bytesPerReport is the traffic of the planner's link that allows for one report. A report has some 600 bytes, so their
	// share stays near 0.5 %.
	bytesPerReport = 128 << 10

	// lateReportDelay is the delay after which a due report counts as late.
	lateReportDelay = 750 * time.Millisecond
	// MaxTrialTime bounds a trial.
	MaxTrialTime = 1500 * time.Millisecond

	// slowFactor is the ratio between the speeds of two nodes from which one counts as slow.
	slowFactor = 3
	// MinTrialGain is the factor by which a trial must exceed a node's inflow to prove that the node's link has room.
	MinTrialGain = 1.5
	// minBacklog is the least bytes that must be ready for a member that lags. Fewer may merely be in transit.
	minBacklog = 256 << 10
	// maxBurstRate is how much a single measurement may exceed the rate of a shaped link, in bytes per second.
	maxBurstRate = 2 << 20
	// A new member may lag for the time in which a link carries startupBytes, while its connections find their rate.
	startupBytes = 1 << 20
	// stallTolerance is how long a member may lag after it has kept up. On a full link, TCP starves connections for seconds.
	stallTolerance = 3 * time.Second
	// minRemainingTime is how long a pull must still take for a trial or a move to pay.
	minRemainingTime = 2 * time.Second
	// fastestTTL is how long an inflow is the measure for the others.
	fastestTTL = 10 * time.Second
	// frontTrialInterval is the time between two trials of the queue's first link.
	frontTrialInterval = 15 * time.Second
)

// pace holds the times and rates of a node's reports.
type pace struct {
	joinedAt     time.Time // zero if another planner gave the node its place
	reportedAt   time.Time
	dueAt        time.Time // of its next report
	inflow       int64     // see Report.Inflow
	hasKeptUp    bool
	laggingSince time.Time // zero unless it lags
}

// isWatched reports whether the speed of n can cause a move. If a third of a queue is slow, its links simply differ.
func (q *queue) isWatched(n *node) bool {
	slow := 0
	for _, other := range q.nodes {
		if other.isSlow && !other.isSilent {
			slow++
		}
	}
	hasHadCrowd := q.survey != nil && len(q.members) > 1
	return !n.isSlow && hasHadCrowd && slow < max(2, len(q.members)/3)
}

// recordSpeed notes whether n lags. After the trial of a member that lags, it moves the slow node.
func (q *queue) recordSpeed(n *node, r Report, now time.Time) {
	sustained := r.Inflow - maxBurstRate
	if now.Sub(n.reportedAt) >= ReportInterval*3/4 {
		sustained = max(sustained, min(n.inflow, r.Inflow))
	}
	n.inflow = max(0, r.Inflow)
	if sustained > q.fastest || (sustained > 0 && now.Sub(q.fastestAt) > fastestTTL) {
		q.fastest = sustained
		q.fastestAt = now
	}
	if late := q.findLateSource(n, now); late != nil {
		q.moveToEnd(late, "its report is late, and its successor starves", now)
		return
	}
	source := q.findSourceIfLagging(n)
	switch {
	case source == nil:
		n.laggingSince = time.Time{}
		if now.Sub(n.joinedAt) > stallTolerance/2 && 2*n.inflow > q.fastest {
			n.hasKeptUp = true
		}
		linkSpeed := n.inflow + r.TrialSpeed // the sample gets only what the downloads leave of the link
		if n.inflow > 0 && linkSpeed > slowFactor*max(q.fastest, n.inflow) {
			q.slowFrontAt = now
			q.fastest = linkSpeed
			q.fastestAt = now
		}
	case n.laggingSince.IsZero():
		n.laggingSince = now
	case r.TrialSpeed <= 0:
	case float64(r.TrialSpeed) > MinTrialGain*float64(n.inflow):
		q.moveToEnd(source, "it sends slowly", now)
		if slices.Contains(q.chooseOrigins(nil), source.id) { // it has the only known copy, and may serve another node faster
			q.moveToEnd(n, "the only known holder sends slowly to it", now)
			q.survey = nil // it has ended at the first complete copy, so the next may find another
		}
	case n == q.findLastHealthy():
		// It holds up no other node, and its trial had no idle partner. A later one may show that the source is slow.
		n.laggingSince = now.Add(stallTolerance)
	default:
		q.moveToEnd(n, "it receives slowly", now)
	}
}

func (q *queue) isStarving(n *node) bool {
	return slowFactor*n.inflow < q.fastest && q.isWatched(n) && q.hasTimeToGain(n)
}

// findLateSource returns a source of n whose report is late, or nil unless n is starving.
func (q *queue) findLateSource(n *node, now time.Time) *node {
	if !q.isStarving(n) {
		return nil
	}
	position := slices.Index(q.members, n)
	for _, s := range n.streams {
		id, isInZone := q.chooseSource(position, s.Layer)
		source := q.findNode(id)
		if isInZone && source != nil && source.isActive && !source.isSlow && now.Sub(source.dueAt) >= lateReportDelay {
			return source
		}
	}
	return nil
}

// findSourceIfLagging returns the source that has most bytes ready for n, or nil unless n lags.
func (q *queue) findSourceIfLagging(n *node) *node {
	if !q.isStarving(n) {
		return nil
	}
	position := slices.Index(q.members, n)
	backlogs := map[*node]int64{}
	var fullest *node
	for _, s := range n.streams {
		id, isInZone := q.chooseSource(position, s.Layer)
		source := q.findNode(id)
		if !isInZone || source == nil || source.isSlow {
			continue
		}
		if source.held.Has(s.Layer) {
			backlogs[source] += s.Left
		} else if ahead, isReceiving := source.findStream(s.Layer); isReceiving {
			backlogs[source] += max(0, ahead.Offset-s.Offset)
		}
		if backlogs[source] > backlogs[fullest] {
			fullest = source
		}
	}
	if backlogs[fullest] < max(minBacklog, n.inflow/4) {
		return nil
	}
	return fullest
}

// hasTimeToGain reports whether n needs more than minRemainingTime at its measured inflow.
func (q *queue) hasTimeToGain(n *node) bool {
	var left int64
	for i, layer := range q.layers {
		if s, isReceiving := n.findStream(i); isReceiving {
			left += s.Left
		} else if n.relayed.Has(i) {
			left += layer.Size
		}
	}
	return n.inflow > 0 && float64(left) > minRemainingTime.Seconds()*float64(n.inflow)
}

// startTrial returns the node against which n should run a trial now, or "".
func (q *queue) startTrial(n *node, now time.Time) string {
	if n.laggingSince.IsZero() {
		if !q.needsFrontTrial(n, now) {
			return ""
		}
		q.nextTrialAt = now.Add(frontTrialInterval)
		q.frontTrials++
		return q.chooseTrial(n, q.listActive()[0])
	}
	if now.Sub(n.laggingSince) < q.chooseTolerance(n, now) {
		return ""
	}
	return q.chooseTrial(n, q.findSourceIfLagging(n))
}

// chooseTolerance returns how long n may lag before its trial.
func (q *queue) chooseTolerance(n *node, now time.Time) time.Duration {
	switch {
	case now.Sub(q.slowFrontAt) < 2*ReportInterval:
		return 0
	case n.inflow == StalledInflow:
		return stallTolerance / 3
	case n.hasKeptUp:
		return stallTolerance
	}
	return min(max(ReportInterval/2, time.Duration(startupBytes*int64(time.Second)/max(1, q.fastest))), stallTolerance)
}

func (q *queue) listActive() []*node {
	return slices.DeleteFunc(slices.Clone(q.members), func(n *node) bool { return !n.isActive })
}

// findLastHealthy returns the last member that is pulling and is not slow, or nil.
func (q *queue) findLastHealthy() *node {
	for _, n := range slices.Backward(q.members) {
		if n.isActive && !n.isSlow {
			return n
		}
	}
	return nil
}

// needsFrontTrial reports whether n should test the first link of the queue. The second and the third member take turns,
// because either may be slow too.
func (q *queue) needsFrontTrial(n *node, now time.Time) bool {
	if now.Before(q.nextTrialAt) || !q.hasTimeToGain(n) {
		return false
	}
	active := q.listActive()
	return n == active[min(1+q.frontTrials%2, len(active)-1)]
}

// chooseTrial returns the node whose uplink is most likely idle, because a full one would give a sample only a small share.
// That is the last of the queue, or else a node that feeds nobody.
func (q *queue) chooseTrial(n, suspect *node) string {
	isUnfit := func(other *node) bool { return other == n || other == suspect || other.isSlow }
	if last := q.findLastHealthy(); last != nil && !isUnfit(last) {
		return last.id
	}
	others := slices.DeleteFunc(slices.Clone(q.nodes), isUnfit)
	for _, other := range others {
		if !other.isActive && !slices.Contains(q.origins, other.id) {
			return other.id
		}
	}
	if len(others) == 0 {
		return ""
	}
	return others[0].id
}

// chooseReportDelay returns the time until the next report of n. A new member reports sooner, because most slow links
// show at once.
func (q *queue) chooseReportDelay(n *node, now time.Time) time.Duration {
	delay := maxReportDelay
	active := q.countActive()
	if active < 2 {
		return delay
	}
	if q.fastest > 0 {
		seconds := min(float64(active)*bytesPerReport/float64(q.fastest), delay.Seconds())
		delay = time.Duration(seconds * float64(time.Second))
	}
	return max(ReportInterval, min(delay, now.Sub(n.joinedAt)/2))
}
