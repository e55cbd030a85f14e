package peers

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// silentNeighbourTTL is how long no download waits for a neighbour that has left a question unanswered. It outlasts
// UnresponsiveTTL, during which the neighbour gets no question that could renew it.
const silentNeighbourTTL = 3 * UnresponsiveTTL

// neighbours holds the questions of FindHolder, by node ID. It has at most one entry per member. The zero value is ready to use.
type neighbours struct {
	mu   sync.Mutex
	byID map[string]*neighbour
}

// neighbour is a member that FindHolder asks. It gets one request at a time, with all questions that have come up meanwhile.
type neighbour struct {
	queued     []holdingQuestion
	askedAt    time.Time // start of the running request; zero if there is none
	timedOutAt time.Time // end of the last request, if that got no answer within ProbeTimeout
}

type holdingQuestion struct {
	digest digest.Digest
	holder chan<- string // gets the neighbour's ID if it holds the blob, and else ""; never blocks
}

// FindHolder returns the first of nodes to say that it holds d durably. It waits for at most
// ProbeTimeout, and not at all for a node that has lately been silent for so long. Such a node is still asked, so that it
// counts again as soon as it answers.
func (c *Client) FindHolder(ctx context.Context, nodes []ring.Node, d digest.Digest) (holder string, isFound bool) {
	answers := make(chan string, len(nodes))
	ignored := make(chan string, len(nodes))
	awaited := 0
	for _, n := range nodes {
		if c.neighbours.isSilent(n.ID) {
			c.askNeighbour(ctx, n.ID, holdingQuestion{d, ignored})
			continue
		}
		c.askNeighbour(ctx, n.ID, holdingQuestion{d, answers})
		awaited++
	}

	ctx, cancel := context.WithTimeout(ctx, ProbeTimeout)
	defer cancel()
	for ; awaited > 0 && holder == ""; awaited-- {
		select {
		case holder = <-answers:
		case <-ctx.Done():
			return "", false
		}
	}
	return holder, holder != ""
}

// IsSilentNeighbour is IsUnresponsive for a node of this zone whose answer the caller can do without. It also holds for one
// that FindHolder no longer waits for.
func (c *Client) IsSilentNeighbour(id string) bool {
	return c.IsUnresponsive(id) || c.neighbours.isSilent(id)
}

// askNeighbour queues q for a node. The requests outlive ctx, because other downloads share them.
func (c *Client) askNeighbour(ctx context.Context, id string, q holdingQuestion) {
	if wasIdle := c.neighbours.enqueue(id, q); !wasIdle {
		return
	}
	c.self.Tasks.Start(ctx, func(ctx context.Context) {
		for batch := c.neighbours.takeBatch(id); len(batch) > 0; batch = c.neighbours.takeBatch(id) {
			c.sendQuestions(ctx, id, batch)
		}
	})
}

func (c *Client) sendQuestions(ctx context.Context, id string, batch []holdingQuestion) {
	ds := make([]digest.Digest, len(batch))
	for i, q := range batch {
		ds[i] = q.digest
	}
	held, err := c.RequestHoldings(ctx, id, ds)
	c.neighbours.recordResult(id, err)

	for i, q := range batch {
		if err == nil && held[i] {
			q.holder <- id
		} else {
			q.holder <- ""
		}
	}
}

// enqueue adds q, and reports whether the caller must start the node's requests. A full queue drops its oldest question.
func (all *neighbours) enqueue(id string, q holdingQuestion) (wasIdle bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byID == nil {
		all.byID = map[string]*neighbour{}
	}
	if all.byID[id] == nil {
		all.byID[id] = &neighbour{}
	}

	n := all.byID[id]
	if len(n.queued) == MaxHoldingsDigests {
		n.queued[0].holder <- ""
		n.queued = slices.Delete(n.queued, 0, 1)
	}
	n.queued = append(n.queued, q)

	wasIdle = n.askedAt.IsZero()
	if wasIdle {
		n.askedAt = time.Now()
	}
	return wasIdle
}

// takeBatch returns the questions for a node's next request. If there are none, the node is idle again.
func (all *neighbours) takeBatch(id string) []holdingQuestion {
	all.mu.Lock()
	defer all.mu.Unlock()
	n := all.byID[id]
	batch := n.queued
	n.queued = nil
	n.askedAt = time.Time{}
	if len(batch) > 0 {
		n.askedAt = time.Now()
	}
	return batch
}

// recordResult ends a request. One that fails at once, as during a restart, has delayed nothing.
func (all *neighbours) recordResult(id string, err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	n := all.byID[id]
	n.timedOutAt = time.Time{}
	if err != nil && n.isOverdue() {
		n.timedOutAt = time.Now()
	}
}

func (all *neighbours) isSilent(id string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	n := all.byID[id]
	if n == nil {
		return false
	}
	return n.isOverdue() || time.Since(n.timedOutAt) < silentNeighbourTTL
}

func (n *neighbour) isOverdue() bool {
	return !n.askedAt.IsZero() && time.Since(n.askedAt) >= ProbeTimeout
}
