package rig

import (
	"testing"
	"time"
)

// TestLinkQueue sends a burst of 1 ms packets: they arrive at the link's rate after half a round
// trip, the buffer drops the rest, and an idle link saves up no credit.
func TestLinkQueue(t *testing.T) {
	shape := Link{RoundTrip: 30 * time.Millisecond, Mbit: 10}
	q := &linkQueue{packets: make(chan packet, maxPacketsInFlight)}
	start := time.Now()
	for range 500 {
		q.add(make([]byte, 1250), shape, start)
	}
	accepted := len(q.packets)
	if want := int(maxQueueDelay/time.Millisecond) + 1; accepted != want {
		t.Fatalf("the link accepted %d packets, want %d", accepted, want)
	}
	for i := range accepted {
		if got, want := (<-q.packets).due.Sub(start), time.Duration(16+i)*time.Millisecond; got != want {
			t.Fatalf("packet %d is due after %v, want %v", i, got, want)
		}
	}
	later := start.Add(time.Minute)
	q.add(make([]byte, 1250), shape, later)
	if got := (<-q.packets).due.Sub(later); got != 16*time.Millisecond {
		t.Errorf("a packet on an idle link is due after %v, want 16ms", got)
	}
}
