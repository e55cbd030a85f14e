package settings

import (
	"sync"
	"sync/atomic"
)

// Cache holds a value that is derived from the settings, and loads it again when their version
// has changed. The zero value is ready for use.
type Cache[T any] struct {
	last    atomic.Pointer[cached[T]]
	loading sync.Mutex // lets one caller at a time load the next value
}

type cached[T any] struct {
	version uint64
	value   T
}

// Get returns the result of load for the current version. Callers share the value and must not
// modify it.
func (c *Cache[T]) Get(version func() uint64, load func() (T, error)) (value T, err error) {
	if last := c.last.Load(); last != nil && last.version == version() {
		return last.value, nil
	}
	c.loading.Lock()
	defer c.loading.Unlock()
	// Read the version before the settings. A change in between then causes one extra load
	// instead of a stale value.
	next := &cached[T]{version: version()}
	if last := c.last.Load(); last != nil && last.version == next.version {
		return last.value, nil
	}
	if next.value, err = load(); err != nil {
		return value, err
	}
	c.last.Store(next)
	return next.value, nil
}

// Last returns the most recently loaded value, or the zero value before the first load.
func (c *Cache[T]) Last() (value T) {
	if last := c.last.Load(); last != nil {
		return last.value
	}
	return value
}
