package node

import (
	"context"
	"slices"
	"sync"
	"time"
)

// lastUpInterval is how often a node records which members are up.
const lastUpEvery = 5 * time.Second

// lastUpTimes records when this node last saw each member up. The zero value is ready to use.
type lastUp struct {
	mu sync.Mutex // guards byID
	at map[string]time.Time
}

// update sets the time of the alive members to now, and forgets IDs that are not in members.
func (l *lastUp) note(members, alive []string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := make(map[string]time.Time, len(members))
	for _, id := range members {
		if slices.Contains(alive, id) {
			at[id] = now
		} else if was, known := l.at[id]; known {
			at[id] = was
		}
	}
	l.at = at
}

// get returns when a member was last up, or the zero time if it has not been up since this node
// started.
func (l *lastUp) of(id string) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.at[id]
}

func (n *Node) noteLastUp(context.Context) {
	var members []string
	for _, m := range n.catalog.Members() {
		members = append(members, m.ID)
	}
	n.lastUp.note(members, n.members.Alive(), time.Now())
}
