package auth

import (
	"container/list"
	"sync"
)

// lru is a map with at most max entries, which evicts the least recently used one. It is safe for
// concurrent use.
type lru[K comparable, V any] struct {
	max int

	mu      sync.Mutex
	entries map[K]*list.Element // element values are lruEntry[K, V]
	order   *list.List          // most recently used first
}

type lruEntry[K comparable, V any] struct {
	key   K
	value V
}

func newLRU[K comparable, V any](max int) *lru[K, V] {
	return &lru[K, V]{max: max, entries: map[K]*list.Element{}, order: list.New()}
}

func (l *lru[K, V]) get(key K) (value V, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.getLocked(key)
}

func (l *lru[K, V]) getLocked(key K) (value V, ok bool) {
	e, ok := l.entries[key]
	if !ok {
		return value, false
	}
	l.order.MoveToFront(e)
	return e.Value.(lruEntry[K, V]).value, true
}

// getOrAdd returns the existing value for key, or stores and returns value.
func (l *lru[K, V]) getOrAdd(key K, value V) V {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.getLocked(key); ok {
		return old
	}
	l.entries[key] = l.order.PushFront(lruEntry[K, V]{key, value})
	if l.order.Len() > l.max {
		last := l.order.Back()
		l.order.Remove(last)
		delete(l.entries, last.Value.(lruEntry[K, V]).key)
	}
	return value
}
