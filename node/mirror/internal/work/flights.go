package work

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
)

// Flights lets concurrent lookups with the same key share one attempt. The attempt runs in the
// background and continues if its callers give up, so that a slow upstream still fills the cache.
// The zero value is ready to use.
type Flights[K comparable, V any] struct {
	mu    sync.Mutex
	byKey map[flightKey[K]]*flight[V]
}

type flightKey[K comparable] struct {
	key K
	// isFromMesh separates the requests of other meshes. If they waited for this one's, two meshes could deadlock.
	isFromMesh bool
}

type flight[V any] struct {
	done  chan struct{}
	value V
	err   error
}

// Do runs f in g for at most timeout, unless a call with the same key is running, and waits for the result.
func (fs *Flights[K, V]) Do(ctx context.Context, g *tasks.Group, key K, timeout time.Duration, f func(context.Context) (V, error)) (V, error) {
	var none V
	shared := fs.startOrJoin(ctx, g, flightKey[K]{key, len(oci.Passed(ctx)) > 0}, func(ctx context.Context) (V, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return f(ctx)
	})
	if shared == nil {
		return none, ErrStopping
	}
	select {
	case <-shared.done:
		return shared.value, shared.err
	case <-ctx.Done():
		return none, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
}

// startOrJoin returns the flight of key, or nil if there is none and g is closed.
func (fs *Flights[K, V]) startOrJoin(ctx context.Context, g *tasks.Group, key flightKey[K], f func(context.Context) (V, error)) *flight[V] {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if running := fs.byKey[key]; running != nil {
		return running
	}
	shared := &flight[V]{done: make(chan struct{})}
	isStarted := g.Start(ctx, func(ctx context.Context) {
		shared.value, shared.err = f(ctx)
		fs.mu.Lock()
		delete(fs.byKey, key)
		fs.mu.Unlock()
		close(shared.done)
	})
	if !isStarted {
		return nil
	}
	if fs.byKey == nil {
		fs.byKey = map[flightKey[K]]*flight[V]{}
	}
	fs.byKey[key] = shared
	return shared
}
