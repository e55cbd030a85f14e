package upstream

import (
	"context"
	"sync"
)

// flightGroup lets concurrent calls with the same key share one result. It starts no goroutine: the
// first caller does the work. If that caller's context ends, a waiting caller takes over.
type flightGroup[T any] struct {
	mu    sync.Mutex
	byKey map[string]*flight[T]
}

type flight[T any] struct {
	done        chan struct{}
	value       T
	err         error
	isAbandoned bool
}

// do returns the result of f, or that of a running call with the same key. f must return when ctx
// ends.
func (fs *flightGroup[T]) do(ctx context.Context, key string, f func() (T, error)) (T, error) {
	for {
		fs.mu.Lock()
		other := fs.byKey[key]
		if other == nil {
			return fs.runAndUnlock(ctx, key, f)
		}
		fs.mu.Unlock()
		select {
		case <-other.done:
			if !other.isAbandoned {
				return other.value, other.err
			}
		case <-ctx.Done():
			var none T
			return none, context.Cause(ctx)
		}
	}
}

// runAndUnlock registers a flight and runs f. The caller holds fs.mu, which is released before f
// starts.
func (fs *flightGroup[T]) runAndUnlock(ctx context.Context, key string, f func() (T, error)) (T, error) {
	own := &flight[T]{done: make(chan struct{}), isAbandoned: true} // stays set if f panics
	if fs.byKey == nil {
		fs.byKey = map[string]*flight[T]{}
	}
	fs.byKey[key] = own
	fs.mu.Unlock()
	defer func() {
		fs.mu.Lock()
		delete(fs.byKey, key)
		fs.mu.Unlock()
		close(own.done)
	}()
	own.value, own.err = f()
	own.isAbandoned = own.err != nil && ctx.Err() != nil
	return own.value, own.err
}
