package mirror

import (
	"context"
	"sync"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// flightGroup lets concurrent lookups with the same key share one attempt. The attempt runs in the
// background and continues if its callers give up, so that a slow upstream still fills the cache.
// The zero value is ready to use.
type flights[T any] struct {
	mu  sync.Mutex
	now map[reference]*flight[T]
}

type flight[T any] struct {
	done  chan struct{}
	value T
	err   error
}

func (fs *flights[T]) do(ctx context.Context, m *Mirror, key reference, f func(context.Context) (T, error)) (value T, err error) {
	if len(oci.Passed(ctx)) > 0 {
		key.name += " passed" // another mesh's request must not wait for ours, or two meshes could deadlock
	}
	fs.mu.Lock()
	one := fs.now[key]
	if one == nil {
		one = &flight[T]{done: make(chan struct{})}
		if fs.now == nil {
			fs.now = map[reference]*flight[T]{}
		}
		fs.now[key] = one
		begun := m.background(ctx, func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, askTime)
			defer cancel()
			one.value, one.err = f(ctx)
			fs.mu.Lock()
			delete(fs.now, key)
			fs.mu.Unlock()
			close(one.done)
		})
		if !begun {
			delete(fs.now, key)
			fs.mu.Unlock()
			return value, errStopping
		}
	}
	fs.mu.Unlock()
	select {
	case <-one.done:
		return one.value, one.err
	case <-ctx.Done():
		return value, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
}

var errStopping = oci.ErrUnavailable.Because("this node is stopping")

// goBackground calls f in a goroutine whose context has the values of ctx, and ends only with Close.
// After Close it starts nothing and returns false.
func (m *Mirror) background(ctx context.Context, f func(context.Context)) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.life.Err() != nil {
		return false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(m.life, cancel)
	m.running.Go(func() {
		defer cancel()
		defer stop()
		f(ctx)
	})
	return true
}
