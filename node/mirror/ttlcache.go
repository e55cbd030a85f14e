package mirror

import (
	"cmp"
	"sync"
	"time"
)

// defaultMaxEntries is the capacity of a ttlCache that sets none.
const defaultMaxEntries = 10_000

// maxCacheBytes bounds the total size of the values that one cache got through putSized.
const maxCacheBytes = 16 << 20

// ttlCache is a bounded cache in which each entry has its own expiry. It is safe for concurrent use,
// and the zero value is empty.
type ttlCache[K comparable, V any] struct {
	maxEntries int // 0 means defaultMaxEntries

	mu      sync.Mutex
	entries map[K]cacheEntry[V]
	bytes   int // sum of the entries' sizes
}

type cacheEntry[V any] struct {
	value   V
	bytes   int
	expires time.Time
}

func (m *ttlCache[K, V]) get(key K) (value V, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.entries[key]
	if !time.Now().Before(r.expires) {
		return value, false
	}
	return r.value, true
}

// values returns the values that have not expired, in no order.
func (m *ttlCache[K, V]) values() (all []V) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for _, r := range m.entries {
		if now.Before(r.expires) {
			all = append(all, r.value)
		}
	}
	return all
}

// put stores a small value for ttl.
func (m *ttlCache[K, V]) put(key K, value V, ttl time.Duration) { m.putSized(key, value, 0, ttl) }

// putSized stores a value of the given size in bytes for ttl. A full cache evicts expired entries
// first, then arbitrary ones. A value that would take more than a quarter of maxCacheBytes is
// not stored.
func (m *ttlCache[K, V]) putSized(key K, value V, bytes int, ttl time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleteLocked(key)
	if bytes > maxCacheBytes/4 {
		return
	}
	now := time.Now()
	if m.entries == nil {
		m.entries = map[K]cacheEntry[V]{}
	}
	capacity := cmp.Or(m.maxEntries, defaultMaxEntries)
	if len(m.entries) >= capacity || m.bytes+bytes > maxCacheBytes {
		for k, r := range m.entries {
			if !now.Before(r.expires) {
				m.deleteLocked(k)
			}
		}
		for k := range m.entries {
			if len(m.entries) < capacity*9/10 && m.bytes+bytes <= maxCacheBytes {
				break
			}
			m.deleteLocked(k)
		}
	}
	m.entries[key] = cacheEntry[V]{value, bytes, now.Add(ttl)}
	m.bytes += bytes
}

func (m *ttlCache[K, V]) remove(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleteLocked(key)
}

func (m *ttlCache[K, V]) deleteLocked(key K) {
	m.bytes -= m.entries[key].bytes
	delete(m.entries, key)
}
