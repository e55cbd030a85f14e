package work

import (
	"cmp"
	"sync"
	"time"
)

// defaultMaxEntries is the capacity of a Cache that sets none.
const defaultMaxEntries = 10_000

// MaxCacheBytes bounds the total size of the values that one cache got through PutSized.
const MaxCacheBytes = 16 << 20

// Cache is a bounded cache in which each entry has its own expiry. It is safe for concurrent use,
// and the zero value is empty.
type Cache[K comparable, V any] struct {
	MaxEntries int // 0 means defaultMaxEntries

	mu      sync.Mutex
	entries map[K]cacheEntry[V]
	bytes   int // sum of the entries' sizes
}

type cacheEntry[V any] struct {
	value   V
	bytes   int
	expires time.Time
}

// Get returns the value of key, unless it has expired.
func (c *Cache[K, V]) Get(key K) (value V, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.entries[key]
	if !time.Now().Before(r.expires) {
		return value, false
	}
	return r.value, true
}

// Values returns the values that have not expired, in no order.
func (c *Cache[K, V]) Values() (all []V) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	for _, r := range c.entries {
		if now.Before(r.expires) {
			all = append(all, r.value)
		}
	}
	return all
}

// Put stores a small value for ttl.
func (c *Cache[K, V]) Put(key K, value V, ttl time.Duration) { c.PutSized(key, value, 0, ttl) }

// PutSized stores a value of the given size in bytes for ttl. A full cache evicts expired entries
// first, then arbitrary ones. A value that would take more than a quarter of MaxCacheBytes is
// not stored.
func (c *Cache[K, V]) PutSized(key K, value V, bytes int, ttl time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deleteLocked(key)
	if bytes > MaxCacheBytes/4 {
		return
	}
	now := time.Now()
	if c.entries == nil {
		c.entries = map[K]cacheEntry[V]{}
	}
	capacity := cmp.Or(c.MaxEntries, defaultMaxEntries)
	if len(c.entries) >= capacity || c.bytes+bytes > MaxCacheBytes {
		for k, r := range c.entries {
			if !now.Before(r.expires) {
				c.deleteLocked(k)
			}
		}
		for k := range c.entries {
			if len(c.entries) < capacity*9/10 && c.bytes+bytes <= MaxCacheBytes {
				break
			}
			c.deleteLocked(k)
		}
	}
	c.entries[key] = cacheEntry[V]{value, bytes, now.Add(ttl)}
	c.bytes += bytes
}

// Remove forgets key.
func (c *Cache[K, V]) Remove(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deleteLocked(key)
}

func (c *Cache[K, V]) deleteLocked(key K) {
	c.bytes -= c.entries[key].bytes
	delete(c.entries, key)
}
