package plan

import (
	_ "crypto/sha256" // for digest.FromString
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// maxQueues bounds a Planner's memory. The queue that was used least recently is evicted.
	maxQueues = 256
	// sameStartTime is the time within which two pulls of a node count as one start, as for the containers of a pod.
	sameStartTime = 500 * time.Millisecond
)

// Planner holds the queues that one node plans. The zero value is ready to use, and is safe for concurrent use.
type Planner struct {
	mu        sync.Mutex
	queues    map[digest.Digest]*queue // by the digest of the manifest or of the lone blob, or by NameUpdateQueue
	lastPlace int64                    // of all queues, so that a place is unique in any of them
}

// NameUpdateQueue returns the name of an image's second queue, see Window.IsUpdate. To a planner, it is another image.
func NameUpdateQueue(image digest.Digest) digest.Digest {
	return digest.FromString("update to " + image.String())
}

// Survey is the search for the holders of an image. A node that pulls an image alone needs none.
type Survey struct {
	Layers []Layer
	Done   chan struct{} // closed by Planner.EndSurvey

	queue  *queue
	isOver bool
}

// Record notes the report of a node. If it returns a survey, the caller should wait for its end before it calls Answer.
// If the survey is new, the caller must also carry it out, with AddHolder and EndSurvey.
func (p *Planner) Record(image digest.Digest, id string, r Report, now time.Time) (survey *Survey, isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.findOrAddQueue(image, r, now)
	if q == nil {
		return nil, false
	}
	q.usedAt = now
	q.lastPlace = max(q.lastPlace, p.lastPlace)
	q.dropStaleFacts(now)
	n := q.findOrAddNode(id)
	if n == nil {
		return nil, false
	}
	q.recordReport(n, r, now)
	p.lastPlace = q.lastPlace
	if r.Place == 0 && !q.isLoneBlob {
		p.alignPlace(q, n, now)
	}
	if q.hasFailedOrigin() {
		q.origins = q.chooseOrigins(p.findBusyNodes(q, now))
	}
	isNew = q.survey == nil && (q.isLoneBlob || q.countActive() > 1) // a lone blob's planner need not ask for its holders
	if isNew {
		q.survey = &Survey{Layers: q.layers, Done: make(chan struct{}), queue: q}
	}
	return q.survey, isNew
}

// alignPlace gives a new member the place that it has just got for another image. Nodes that pull both images then have the
// same neighbours in both, which the layers that the images share depend on.
func (p *Planner) alignPlace(q *queue, n *node, now time.Time) {
	for _, other := range p.queues {
		if other == q || other.isLoneBlob {
			continue
		}
		twin := other.findNode(n.id)
		if twin == nil || !twin.isActive || twin.isSlow || now.Sub(twin.joinedAt) >= sameStartTime {
			continue
		}
		position := slices.Index(q.members, n)
		q.setPlace(n, twin.place)
		if q.members[position] != n {
			q.moveDownloads(now)
		}
		return
	}
}

// findOrAddQueue returns nil if the image's layers are unknown.
func (p *Planner) findOrAddQueue(image digest.Digest, r Report, now time.Time) *queue {
	if q := p.queues[image]; q != nil {
		return q
	}
	if len(r.Layers) == 0 || len(r.Layers) > MaxLayers {
		return nil
	}
	p.makeRoom(now)
	q := &queue{facts: facts{layers: r.Layers, origins: make([]string, len(r.Layers))}, isLoneBlob: r.Layers[0].Digest == image}
	if r.Place > 0 {
		q.rebuiltAt = now.Add(2 * ReportInterval)
	}
	p.queues[image] = q
	return q
}

func (p *Planner) makeRoom(now time.Time) {
	if p.queues == nil {
		p.queues = map[digest.Digest]*queue{}
	}
	maps.DeleteFunc(p.queues, func(_ digest.Digest, q *queue) bool { return now.Sub(q.usedAt) >= queueTTL })
	if len(p.queues) < maxQueues {
		return
	}
	var oldest digest.Digest
	for image, q := range p.queues {
		if oldest == "" || q.usedAt.Before(p.queues[oldest].usedAt) {
			oldest = image
		}
	}
	delete(p.queues, oldest)
}

// Answer returns the plan of a node whose report has been recorded.
func (p *Planner) Answer(image digest.Digest, id string, now time.Time) Plan {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.queues[image]
	if q == nil {
		return Plan{NeedsLayers: true}
	}
	n := q.findNode(id)
	if n == nil || !n.isActive {
		return Plan{}
	}
	hasEarlierPlan := n.joinedAt.IsZero()
	if hasEarlierPlan && now.Before(q.rebuiltAt) { // it would skip the predecessors that have not reported yet
		return Plan{}
	}
	return q.makePlan(n, now)
}

// Move says why a node has gone to the end of a queue.
type Move struct {
	Node, Reason    string
	Inflow, Fastest int64 // of that node, and of the fastest member, in bytes per second
}

// TakeMoves returns the moves in the queue of an image since the last call.
func (p *Planner) TakeMoves(image digest.Digest) []Move {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.queues[image]
	if q == nil {
		return nil
	}
	moves := q.moves
	q.moves = nil
	return moves
}

// AddHolder records which layers a node holds. It ends the survey if that node is idle and has them all, and reports whether
// the survey is over.
func (p *Planner) AddHolder(s *Survey, id string, held LayerSet, now time.Time) (isOver bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(held) == 0 {
		return s.isOver
	}
	n := s.queue.findOrAddNode(id)
	if n == nil {
		return s.isOver
	}
	n.held = held
	hasAll := true
	for layer := range s.Layers {
		hasAll = hasAll && n.canSendWhole(layer)
	}
	if hasAll && !n.isSlow && !p.findBusyNodes(s.queue, now)[id] {
		p.endSurveyLocked(s, now)
	}
	return s.isOver
}

// EndSurvey starts the queue at the best holders that are known. Later calls do nothing.
func (p *Planner) EndSurvey(s *Survey, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endSurveyLocked(s, now)
}

func (p *Planner) endSurveyLocked(s *Survey, now time.Time) {
	if s.isOver {
		return
	}
	s.isOver = true
	s.queue.origins = s.queue.chooseOrigins(p.findBusyNodes(s.queue, now))
	s.queue.moveDownloads(now) // the first node has begun alone, at the owners
	close(s.Done)
}

// findBusyNodes returns the nodes whose links serve the crowd of another image. Lone blobs do not count: most are
// configs, whose end is not reported.
func (p *Planner) findBusyNodes(except *queue, now time.Time) map[string]bool {
	isBusy := map[string]bool{}
	for _, q := range p.queues {
		if q == except || q.isLoneBlob || now.Sub(q.usedAt) >= reportTimeout || q.countActive() < 2 {
			continue
		}
		for _, n := range q.members {
			if n.isActive {
				isBusy[n.id] = true
			}
		}
		for _, origin := range q.origins {
			isBusy[origin] = true
		}
	}
	return isBusy
}
