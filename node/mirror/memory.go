package mirror

import (
	"cmp"
	"sync"
	"time"
)

// defaultMaxEntries is the capacity of a ttlCache that sets none.
const maxRemembered = 10_000

// maxCacheBytes bounds the total size of the values that one cache got through putSized.
const maxCacheBytes = 16 << 20

// ttlCache is a bounded cache in which each entry has its own expiry. It is safe for concurrent use,
// and the zero value is empty.
type memory[K comparable, V any] struct {
	most int // 0 means defaultMaxEntries

	mu    sync.Mutex
	kept  map[K]remembered[V]
	bytes int // sum of the entries' sizes
}

type remembered[V any] struct {
	value V
	bytes int
	until time.Time
}

func (m *memory[K, V]) get(key K) (value V, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.kept[key]
	if !time.Now().Before(r.until) {
		return value, false
	}
	return r.value, true
}

// put stores a small value for ttl.
func (m *memory[K, V]) put(key K, value V, ttl time.Duration) { m.putSized(key, value, 0, ttl) }

// putSized stores a value of the given size in bytes for ttl. A full cache evicts expired entries
// first, then arbitrary ones. A value that would take more than a quarter of maxCacheBytes is
// not stored.
func (m *memory[K, V]) putSized(key K, value V, bytes int, ttl time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleteLocked(key)
	if bytes > maxCacheBytes/4 {
		return
	}
	now := time.Now()
	if m.kept == nil {
		m.kept = map[K]remembered[V]{}
	}
	most := cmp.Or(m.most, maxRemembered)
	if len(m.kept) >= most || m.bytes+bytes > maxCacheBytes {
		for k, r := range m.kept {
			if !now.Before(r.until) {
				m.deleteLocked(k)
			}
		}
		for k := range m.kept {
			if len(m.kept) < most*9/10 && m.bytes+bytes <= maxCacheBytes {
				break
			}
			m.deleteLocked(k)
		}
	}
	m.kept[key] = remembered[V]{value, bytes, now.Add(ttl)}
	m.bytes += bytes
}

func (m *memory[K, V]) forget(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleteLocked(key)
}

func (m *memory[K, V]) deleteLocked(key K) {
	m.bytes -= m.kept[key].bytes
	delete(m.kept, key)
}
