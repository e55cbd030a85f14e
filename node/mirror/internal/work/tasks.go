package work

import (
	"context"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
)

// ErrStopping is the error for work that a closed Group has not started.
var ErrStopping = oci.ErrUnavailable.Because("this node is stopping")

// maxTasks is the most tasks that one Tasks runs.
const maxTasks = 1000

// Tasks runs background work that nobody waits for, at most once for each key at a time. The zero
// value is ready to use.
type Tasks[K comparable] struct {
	mu      sync.Mutex
	running map[K]bool
}

// TryStart calls f in the background, unless a task with the same key is running or the set is full. Because
// f may be dropped, it must be work that a later request would start again.
func (s *Tasks[K]) TryStart(ctx context.Context, g *tasks.Group, key K, f func(context.Context)) (isStarted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[key] || len(s.running) >= maxTasks {
		return false
	}
	if s.running == nil {
		s.running = map[K]bool{}
	}
	s.running[key] = g.Start(ctx, func(ctx context.Context) {
		f(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, key)
	})
	return s.running[key]
}
