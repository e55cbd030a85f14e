package raftnet

import (
	"sync"
	"sync/atomic"
)

// LeaderWatchers holds callbacks for leader changes. They run on Raft's main goroutine, so they must
// not block.
type LeaderWatchers struct {
	mu     sync.Mutex
	lastID int
	all    map[int]func(leader string)
	latest atomic.Value // string: the last leader that was known
}

// LastLeader returns the current leader or, during an election, the previous one. It returns "" if
// there has been none.
func (w *LeaderWatchers) LastLeader() string {
	id, _ := w.latest.Load().(string)
	return id
}

// Add registers f until remove is called.
func (w *LeaderWatchers) Add(f func(leader string)) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all == nil {
		w.all = make(map[int]func(string))
	}
	w.lastID++
	n := w.lastID
	w.all[n] = f
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.all, n)
	}
}

// Notify calls all watchers. leader is "" if none is known.
func (w *LeaderWatchers) Notify(leader string) {
	if leader != "" {
		w.latest.Store(leader)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.all {
		f(leader)
	}
}
