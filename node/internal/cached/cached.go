package cached

import (
	"context"
	"sync"
	"time"
)

// Entry is the result of one load. Callers share it, and must not modify Value.
type Entry[T any] struct {
	Value  T
	Index  uint64 // of the last log entry that Value covers; 0 if changes of the metadata do not outdate it
	Expiry time.Time
}

// IsFresh reports whether e has not expired, and covers the log up to index.
func (e Entry[T]) IsFresh(index uint64) bool { return e.Index >= index && time.Now().Before(e.Expiry) }

// Value holds the latest Entry. The zero value is ready for use, and has an expired entry.
type Value[T any] struct {
	mu      sync.Mutex
	entry   Entry[T]
	changed chan struct{} // closed by the next Store or end of a load; nil while nobody waits

	isLoading bool
	loads     uint64 // how many have begun; unlike the clock, it orders a load and a call exactly
	entryLoad uint64 // the number of the last successful load
}

// Get returns the value if it is fresh at index, or if its load began after this call. Otherwise it calls load,
// after any load in progress. A failure is not cached. ctx ends only the wait for another caller's load.
func (v *Value[T]) Get(ctx context.Context, index uint64, load func() (Entry[T], error)) (T, error) {
	return v.GetIf(ctx, func(e Entry[T]) bool { return e.IsFresh(index) }, load)
}

// GetIf is Get with the caller's own test of freshness, which must not block.
func (v *Value[T]) GetIf(ctx context.Context, isFresh func(Entry[T]) bool, load func() (Entry[T], error)) (T, error) {
	v.mu.Lock()
	earlierLoads := v.loads
	for v.entryLoad <= earlierLoads && !isFresh(v.entry) {
		if !v.isLoading {
			v.isLoading = true
			v.loads++
			v.mu.Unlock()
			return v.runLoad(load)
		}
		changed := v.watchLocked()
		v.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			var none T
			return none, context.Cause(ctx)
		}
		v.mu.Lock()
	}
	defer v.mu.Unlock()
	return v.entry.Value, nil
}

func (v *Value[T]) runLoad(load func() (Entry[T], error)) (T, error) {
	defer func() { // also after a panic, which net/http survives
		v.mu.Lock()
		defer v.mu.Unlock()
		v.isLoading = false
		v.notifyLocked()
	}()
	entry, err := load()
	if err == nil {
		v.mu.Lock()
		v.entry = entry
		v.entryLoad = v.loads
		v.mu.Unlock()
	}
	return entry.Value, err
}

// Peek returns the latest entry, however old, and a channel that is closed when there may be a newer one.
func (v *Value[T]) Peek() (latest Entry[T], changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.entry, v.watchLocked()
}

// Store replaces the entry.
func (v *Value[T]) Store(entry Entry[T]) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.entry = entry
	v.notifyLocked()
}

// SetExpiry changes when the latest entry expires.
func (v *Value[T]) SetExpiry(expiry time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.entry.Expiry = expiry
}

func (v *Value[T]) watchLocked() <-chan struct{} {
	if v.changed == nil {
		v.changed = make(chan struct{})
	}
	return v.changed
}

func (v *Value[T]) notifyLocked() {
	if v.changed != nil {
		close(v.changed)
		v.changed = nil
	}
}
