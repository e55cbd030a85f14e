package work

import (
	"context"
	"sync"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// ErrStopping is the error for work that a closed Group has not started.
var ErrStopping = oci.ErrUnavailable.Because("this node is stopping")

// Group owns goroutines that outlive the requests that start them.
type Group struct {
	mu       sync.Mutex // orders the start of goroutines before Close
	lifetime context.Context
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// NewGroup returns an open Group.
func NewGroup() *Group {
	lifetime, cancel := context.WithCancel(context.Background())
	return &Group{lifetime: lifetime, cancel: cancel}
}

// Context returns a context that ends when Close is called.
func (g *Group) Context() context.Context { return g.lifetime }

// Go calls f in a goroutine whose context has the values of ctx, and ends only with Close.
// After Close it starts nothing.
func (g *Group) Go(ctx context.Context, f func(context.Context)) (isStarted bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lifetime.Err() != nil {
		return false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(g.lifetime, cancel)
	g.running.Go(func() {
		defer cancel()
		defer stop()
		f(ctx)
	})
	return true
}

// Close cancels all goroutines, and waits for them.
func (g *Group) Close() {
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	g.running.Wait()
}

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
func (s *Tasks[K]) TryStart(ctx context.Context, g *Group, key K, f func(context.Context)) (isStarted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[key] || len(s.running) >= maxTasks {
		return false
	}
	if s.running == nil {
		s.running = map[K]bool{}
	}
	s.running[key] = g.Go(ctx, func(ctx context.Context) {
		f(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, key)
	})
	return s.running[key]
}
