package line

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

var someImage = digest.FromString("image")

func TestQueueGivesPredecessors(t *testing.T) {
	var qs Queues
	var lastPlace int64
	for _, arrival := range []struct {
		node string
		at   time.Duration
		want []string
	}{
		{"a", 0, nil},
		{"b", 0, []string{"a"}},
		{"c", maxRingSpan, []string{"b"}},
		{"d", maxRingSpan + 1, []string{"c", "b"}}, // too late for a ring
		{"d", 2 * maxRingSpan, []string{"c", "b"}}, // a node that joins again is not its own predecessor
		{"e", 2*maxRingSpan + QueueTTL, nil},
	} {
		ticket := qs.Join(someImage, arrival.node, epoch.Add(arrival.at))
		if !slices.Equal(ticket.Predecessors, arrival.want) || ticket.Place <= lastPlace {
			t.Errorf("node %s after %v: %+v, want predecessors %v and a place after %d", arrival.node, arrival.at, ticket, arrival.want, lastPlace)
		}
		lastPlace = ticket.Place
	}
}

func TestQueueClosesOnceItIsQuiet(t *testing.T) {
	var qs Queues
	for _, node := range []string{"a", "b", "c"} {
		qs.Join(someImage, node, epoch)
	}
	if ring, retryAfter := qs.Close(someImage, "a", epoch.Add(time.Millisecond)); ring != nil || retryAfter != ringQuietTime-time.Millisecond {
		t.Errorf("while nodes may arrive: ring %v, retry after %v", ring, retryAfter)
	}
	later := epoch.Add(ringQuietTime)
	if ring, retryAfter := qs.Close(someImage, "b", later); ring != nil || retryAfter != 0 {
		t.Errorf("for the second node: ring %v, retry after %v", ring, retryAfter)
	}
	if ring, _ := qs.Close(someImage, "a", later); !slices.Equal(ring, []string{"a", "b", "c"}) {
		t.Errorf("ring %v", ring)
	}
	if ticket := qs.Join(someImage, "d", later); len(ticket.Predecessors) > 0 {
		t.Errorf("a later node follows %v, which feeds the ring's first node", ticket.Predecessors)
	}
	qs.Join(someImage, "e", later.Add(2*maxRingSpan))
	if ring, retryAfter := qs.Close(someImage, "d", later.Add(3*maxRingSpan)); ring != nil || retryAfter != 0 {
		t.Errorf("after spread arrivals: ring %v, retry after %v", ring, retryAfter)
	}
}

func TestQueuesAreBounded(t *testing.T) {
	var qs Queues
	for i := range 2 * maxChainNodes {
		qs.Join(someImage, fmt.Sprint(i), epoch)
		qs.Join(digest.FromString(fmt.Sprint(i)), "a", epoch)
	}
	if images, nodes := len(qs.byImage), len(qs.byImage[someImage].nodes); images != maxChains || nodes != maxChainNodes {
		t.Errorf("%d queues, of which one has %d nodes", images, nodes)
	}
}
