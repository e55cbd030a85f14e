package raftnet

import (
	"context"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// AwaitStored reports whether one of the members stores this leader's entry at index in term before ctx ends.
func (t *Transport) AwaitStored(ctx context.Context, ids []string, term, index uint64) bool {
	return t.acks.awaitAny(ctx, ids, term, index)
}

// logAcks records how far each member has stored this leader's log, which Raft does not expose. The
// zero value is ready for use.
type logAcks struct {
	mu      sync.Mutex
	term    uint64            // term of the requests that last covers
	last    map[string]uint64 // highest acknowledged index, by member ID
	changed chan struct{}     // closed at the next acknowledgement; nil while nothing waits
}

// record notes that member id has accepted req. A member accepts entries only after syncing them to its log.
func (a *logAcks) record(id raft.ServerID, req *raft.AppendEntriesRequest) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case req.Term < a.term:
		return
	case req.Term > a.term:
		a.term = req.Term
		a.last = make(map[string]uint64)
	}
	a.last[string(id)] = req.PrevLogEntry + uint64(len(req.Entries))
	if a.changed != nil {
		close(a.changed)
		a.changed = nil
	}
}

// awaitAny reports whether one of the members acknowledges index in term before ctx ends.
func (a *logAcks) awaitAny(ctx context.Context, ids []string, term, index uint64) bool {
	for {
		a.mu.Lock()
		if a.term == term && slices.ContainsFunc(ids, func(id string) bool { return a.last[id] >= index }) {
			a.mu.Unlock()
			return true
		}
		if a.changed == nil {
			a.changed = make(chan struct{})
		}
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
