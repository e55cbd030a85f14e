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

// WithShutdown derives from ctx a context that Close also cancels.
func (g *Group) WithShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(g.Context(), cancel)
	return ctx, func() { stop(); cancel() }
}

// Acquire makes Close wait until the caller calls Release. After Close it returns false, and needs no Release.
func (g *Group) Acquire() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.openLocked().Err() != nil {
		return false
	}
	g.running.Add(1)
	return true
}

// Release ends one successful Acquire.
func (g *Group) Release() { g.running.Done() }

// Go calls f in a goroutine whose context ends with Close. After Close it starts nothing.
func (g *Group) Go(f func(context.Context)) (isStarted bool) {
	if !g.Acquire() {
		return false
	}
	go func() {
		defer g.Release()
		f(g.Context())
	}()
	return true
}

// Start is Go with a context that has the values of ctx, but does not end with it.
func (g *Group) Start(ctx context.Context, f func(context.Context)) (isStarted bool) {
	return g.Go(func(context.Context) {
		ctx, cancel := g.WithShutdown(context.WithoutCancel(ctx))
		defer cancel()
		f(ctx)
	})
}

// IsClosed reports whether Close has been called.
func (g *Group) IsClosed() bool { return g.Context().Err() != nil }

// Close cancels all goroutines, and waits for them.
func (g *Group) Close() {
	g.mu.Lock()
	g.openLocked()
	g.cancel()
	g.mu.Unlock()
	g.running.Wait()
}
