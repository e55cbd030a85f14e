package node

import (
	"context"
	"slices"
	"sync"
	"time"
)

// lastUpInterval is how often a node records which members are up.
const lastUpInterval = 10 * time.Second

// lastUpTimes records when this node last saw each member up. The zero value is ready to use.
type lastUpTimes struct {
	mu   sync.Mutex // guards byID
	byID map[string]time.Time
}

// update sets the time of the alive members to now, and forgets IDs that are not in members.
func (l *lastUpTimes) update(members, alive []string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := make(map[string]time.Time, len(members))
	for _, id := range members {
		if slices.Contains(alive, id) {
			at[id] = now
		} else if was, known := l.byID[id]; known {
			at[id] = was
		}
	}
	l.byID = at
}

// get returns when a member was last up, or the zero time if it has not been up since this node
// started.
func (l *lastUpTimes) get(id string) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byID[id]
}

func (n *Node) updateLastUpTimes(context.Context) {
	var members []string
	for _, m := range n.catalog.Members() {
		members = append(members, m.ID)
	}
	n.lastUp.update(members, n.members.Alive(), time.Now())
}
