package plan

import (
	"cmp"
	"slices"
	"time"
)

const (
	// queueTTL is how long a queue without reports is kept.
	queueTTL = time.Minute
	// maxNodes bounds the nodes of one queue. Further ones get no plan, and ask the zone head of each layer.
	maxNodes = 1024
	// reportTimeout is how long a node counts as pulling after its last report.
	reportTimeout = 5 * time.Second
	// slowPlaceOffset keeps a slow node behind those that join later too. Places are times in nanoseconds.
	slowPlaceOffset = int64(10 * time.Minute)
)

// queue holds the facts about one image, and keeps them current.
type queue struct {
	facts
	isLoneBlob bool
	usedAt     time.Time
	rebuiltAt  time.Time // for a queue that another planner began: when the members that wait for a new source will have reported
	lastPlace  int64
	revision   int64
	moves      []Move  // until Planner.TakeMoves
	survey     *Survey // nil until the holders are needed

	fastest     int64 // the highest recent inflow of a member, in bytes per second
	fastestAt   time.Time
	nextTrialAt time.Time // see queue.needsFrontTrial
	slowFrontAt time.Time // when such a trial last showed that the whole queue is slow
	frontTrials int
}

func (q *queue) countActive() (count int) {
	for _, n := range q.members {
		if n.isActive {
			count++
		}
	}
	return count
}

// dropStaleFacts forgets members that no longer report. Once none pulls, it forgets all nodes and speeds: the next
// pull is alone, and no comparison could show that an earlier puller is a slow source.
func (q *queue) dropStaleFacts(now time.Time) {
	for _, n := range q.members {
		n.isActive = n.isActive && now.Sub(n.reportedAt) < reportTimeout
	}
	if q.countActive() > 0 {
		return
	}
	q.members = nil
	q.nodes = nil
	q.latecomers = map[int][]*node{}
	clear(q.origins)
	q.survey = nil
	q.fastest = 0
	q.nextTrialAt = time.Time{}
	q.frontTrials = 0
}

// findOrAddNode returns nil if the queue is full.
func (q *queue) findOrAddNode(id string) *node {
	n := q.findNode(id)
	if n == nil && len(q.nodes) < maxNodes {
		n = &node{id: id}
		q.nodes = append(q.nodes, n)
	}
	return n
}

func (q *queue) takeNextPlace(now time.Time) int64 {
	q.lastPlace = max(q.lastPlace+1, now.UnixNano())
	return q.lastPlace
}

func (q *queue) setPlace(n *node, place int64) {
	if n.place == 0 {
		q.members = append(q.members, n)
	}
	n.place = place
	slices.SortStableFunc(q.members, func(a, b *node) int { return cmp.Compare(a.place, b.place) })
}

// moveDownloads makes the members apply their next plans to running downloads. Revisions are times, so that those of two
// planners differ.
func (q *queue) moveDownloads(now time.Time) { q.revision = max(q.revision+1, now.UnixMilli()) }

// moveToEnd takes a slow or silent node out of the way of the others.
func (q *queue) moveToEnd(n *node, reason string, now time.Time) {
	q.moves = append(q.moves, Move{Node: n.id, Reason: reason, Inflow: n.inflow, Fastest: q.fastest})
	if n.place != 0 {
		q.setPlace(n, q.takeNextPlace(now)+slowPlaceOffset)
	}
	n.isSlow = true
	for _, member := range q.members {
		member.laggingSince = time.Time{}
	}
	q.moveDownloads(now)
}

// recordReport updates the facts about n, and about a source that has failed it.
func (q *queue) recordReport(n *node, r Report, now time.Time) {
	switch {
	case r.Place <= 0:
		*n = node{id: n.id, place: n.place, pace: pace{joinedAt: now}}
		q.setPlace(n, q.takeNextPlace(now))
		if last := q.members[len(q.members)-1]; last.isSlow && last.isActive { // its source feeds n now
			q.moveDownloads(now)
		}
	case n.place == 0: // its planner has failed
		q.setPlace(n, r.Place)
		q.moveDownloads(now)
	default:
		q.noteLateLayers(n, r.Relayed)
	}
	n.held = r.Held
	n.overdue = r.Overdue
	n.relayed = r.Relayed
	n.streams = slices.DeleteFunc(slices.Clone(r.Streams), func(s Stream) bool { return !q.hasLayer(s.Layer) })
	n.isActive = !r.IsDone
	n.isSilent = false
	n.dueAt = now.Add(maxReportDelay)
	for layer := range q.layers {
		if !n.offers(layer) { // a later request of its client is a new offer
			n.refused.Remove(layer)
		}
	}
	if !n.isSlow { // its own link is the likelier cause
		q.recordFailure(r.Failure, now)
	}
	q.recordSpeed(n, r, now)
	n.reportedAt = now
}

// noteLateLayers makes n a latecomer for each layer that it newly needs, and that has reached a member behind it.
func (q *queue) noteLateLayers(n *node, needed LayerSet) {
	successors := q.members[slices.Index(q.members, n)+1:]
	for layer := range q.layers {
		if !needed.Has(layer) || n.offers(layer) || slices.Contains(q.latecomers[layer], n) {
			continue
		}
		hasPassed := slices.ContainsFunc(successors, func(other *node) bool { return q.isInChain(other, layer) })
		if hasPassed || len(q.latecomers[layer]) > 0 {
			q.latecomers[layer] = append(q.latecomers[layer], n)
		}
	}
}

func (q *queue) hasLayer(layer int) bool { return layer >= 0 && layer < len(q.layers) }

// recordFailure takes a source out of the queue, for one layer or for all. A relay that is waiting for the same bytes is
// not at fault.
func (q *queue) recordFailure(failure Failure, now time.Time) {
	source := q.findNode(failure.Node)
	if source == nil || source.isSilent || !q.hasLayer(failure.Layer) {
		return
	}
	if failure.IsSilent {
		source.isSilent = true
		q.moveToEnd(source, "it does not answer", now)
		if q.countActive() == 1 { // earlier pullers may have vanished together, and each would cost a timeout
			for _, n := range q.members {
				n.isSilent = !n.isActive
			}
		}
		return
	}
	stream, isReceiving := source.findStream(failure.Layer)
	isWaitingToo := source.isActive && isReceiving && failure.Offset > 0 && stream.Offset <= failure.Offset
	if source.offers(failure.Layer) && !isWaitingToo {
		source.refused.Add(failure.Layer)
	}
}

// hasFailedOrigin reports whether a layer's origin should be replaced.
func (q *queue) hasFailedOrigin() bool {
	for layer, id := range q.origins {
		origin := q.findNode(id)
		if origin != nil && (origin.isSlow || !origin.canSendWhole(layer)) {
			return true
		}
	}
	return false
}

// makePlan returns the plan of the member n.
func (q *queue) makePlan(n *node, now time.Time) Plan {
	plan := q.chooseSources(n)
	plan.Revision = q.revision
	plan.IsCrowd = q.countActive() > 1
	plan.Delay = q.chooseReportDelay(n, now)
	if q.isWatched(n) {
		plan.Fastest = q.fastest
		plan.Trial = q.startTrial(n, now)
	}
	n.dueAt = now.Add(plan.Delay)
	if plan.Trial != "" {
		n.dueAt = now.Add(MaxTrialTime)
	}
	return plan
}
