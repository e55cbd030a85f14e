package peers

import (
	"context"
	"sync"
)

// taskGroup owns goroutines that outlive the request that started them. The zero value is ready to
// use.
type taskGroup struct {
	mu      sync.Mutex
	closed  bool
	cancels map[*context.CancelFunc]struct{}
	running sync.WaitGroup
}

// Start runs f in a new goroutine. Its context has the values of ctx, but is cancelled only by
// close. After close, start runs nothing and returns false.
func (g *taskGroup) Start(ctx context.Context, f func(context.Context)) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	if g.cancels == nil {
		g.cancels = map[*context.CancelFunc]struct{}{}
	}
	g.cancels[&cancel] = struct{}{}
	g.running.Go(func() {
		defer func() {
			cancel()
			g.mu.Lock()
			delete(g.cancels, &cancel)
			g.mu.Unlock()
		}()
		f(ctx)
	})
	return true
}

// Close cancels all tasks and waits for them to return.
func (g *taskGroup) Close() {
	g.mu.Lock()
	g.closed = true
	for cancel := range g.cancels {
		(*cancel)()
	}
	g.mu.Unlock()
	g.running.Wait()
}
