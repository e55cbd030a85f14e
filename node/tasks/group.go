// Package tasks owns goroutines that outlive the requests that start them.
package tasks

import (
	"context"
	"sync"
)

// Group stops its goroutines, and waits for them. The zero value is an open Group.
type Group struct {
	mu       sync.Mutex // orders the start of goroutines before Close
	lifetime context.Context
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// Context returns a context that ends when Close is called.
func (g *Group) Context() context.Context {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.openLocked()
}

func (g *Group) openLocked() context.Context {
	if g.lifetime == nil {
		g.lifetime, g.cancel = context.WithCancel(context.Background())
	}
	return g.lifetime
}

// Start calls f in a goroutine whose context has the values of ctx, and ends only with Close.
// After Close it starts nothing.
func (g *Group) Start(ctx context.Context, f func(context.Context)) (isStarted bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	lifetime := g.openLocked()
	if lifetime.Err() != nil {
		return false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(lifetime, cancel)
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
	g.openLocked()
	g.cancel()
	g.mu.Unlock()
	g.running.Wait()
}
