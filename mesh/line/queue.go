package line

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// QueueTTL is how long a node that has joined an image's queue is offered to the next one.
	QueueTTL = time.Minute
	// maxRingSpan is the longest time between the first and the last arrival in a queue that is closed to a ring. Its
	// first node loses up to that time, because it waits for the last.
	maxRingSpan = time.Second
	// ringQuietTime is how long no node must have joined before a queue is closed.
	ringQuietTime = StepEvery
)

// Ticket is a node's position among the nodes of its zone that pull one image.
type Ticket struct {
	// Place is the node's place in the chain of every layer.
	Place int64 `json:"place"`
	// Predecessors joined just before the node, the nearest first. A second one is given if the queue stays open: a
	// layer's head then feeds the first node, and cannot feed its successor too.
	Predecessors []string `json:"predecessors,omitempty"`
}

// Queues orders the nodes that pull each image by their arrival. It exists only in memory, at the zone head of the
// image's manifest. The zero value is ready to use, and is safe for concurrent use.
type Queues struct {
	mu        sync.Mutex
	byImage   map[digest.Digest]*queue
	lastPlace int64
}

type queue struct {
	nodes           []string // in the order of arrival; the latest maxChainNodes
	firstAt, lastAt time.Time
}

func (q *queue) canClose() bool { return q.lastAt.Sub(q.firstAt) <= maxRingSpan }

// Join puts node at the end of the image's queue.
func (qs *Queues) Join(image digest.Digest, node string, now time.Time) Ticket {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	maps.DeleteFunc(qs.byImage, func(_ digest.Digest, q *queue) bool { return now.Sub(q.lastAt) >= QueueTTL })
	if qs.byImage == nil {
		qs.byImage = map[digest.Digest]*queue{}
	}
	q := qs.byImage[image]
	if q == nil {
		q = &queue{firstAt: now}
		if len(qs.byImage) < maxChains { // without a queue, the heads of the layers assign the parents
			qs.byImage[image] = q
		}
	}
	q.lastAt = now
	qs.lastPlace = max(qs.lastPlace+1, now.UnixNano())
	t := Ticket{Place: qs.lastPlace}
	q.nodes = slices.DeleteFunc(q.nodes, func(other string) bool { return other == node })
	count := 2
	if q.canClose() {
		count = 1
	}
	t.Predecessors = slices.Clone(q.nodes[max(0, len(q.nodes)-count):])
	slices.Reverse(t.Predecessors)
	q.nodes = append(q.nodes[max(0, len(q.nodes)+1-maxChainNodes):], node)
	return t
}

// Close ends the image's queue if first is its first node and all have arrived together. It returns the nodes in order, and
// first may then read from the last one. A later node begins a new queue. If more may yet arrive, Close returns how long
// to wait before the next call.
func (qs *Queues) Close(image digest.Digest, first string, now time.Time) (ring []string, retryAfter time.Duration) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.byImage[image]
	if q == nil || q.nodes[0] != first || !q.canClose() {
		return nil, 0
	}
	if wait := ringQuietTime - now.Sub(q.lastAt); wait > 0 {
		return nil, wait
	}
	delete(qs.byImage, image)
	return q.nodes, 0
}
