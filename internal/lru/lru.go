// Package lru has a cache with a fixed number of entries.
package lru

import (
	"container/list"
	"sync"
)

// Cache is a map with at most max entries, which evicts the least recently used one. It is safe for
// concurrent use.
type Cache[K comparable, V any] struct {
	max int

	mu      sync.Mutex
	entries map[K]*list.Element // element values are entry[K, V]
	order   *list.List          // most recently used first
}

type entry[K comparable, V any] struct {
	key   K
	value V
}

// New returns an empty cache for at most max entries.
func New[K comparable, V any](max int) *Cache[K, V] {
	return &Cache[K, V]{max: max, entries: map[K]*list.Element{}, order: list.New()}
}

// Get returns the value for key, and marks it as used.
func (l *Cache[K, V]) Get(key K) (value V, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.getLocked(key)
}

func (l *Cache[K, V]) getLocked(key K) (value V, ok bool) {
	e, ok := l.entries[key]
	if !ok {
		return value, false
	}
	l.order.MoveToFront(e)
	return e.Value.(entry[K, V]).value, true
}

// GetOrAdd returns the existing value for key, or stores and returns value.
func (l *Cache[K, V]) GetOrAdd(key K, value V) V {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.getLocked(key); ok {
		return old
	}
	l.addLocked(key, value)
	return value
}

// Put stores value for key, in place of any existing value.
func (l *Cache[K, V]) Put(key K, value V) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.entries[key]; ok {
		l.order.Remove(old)
	}
	l.addLocked(key, value)
}

func (l *Cache[K, V]) addLocked(key K, value V) {
	l.entries[key] = l.order.PushFront(entry[K, V]{key, value})
	if l.order.Len() > l.max {
		last := l.order.Back()
		l.order.Remove(last)
		delete(l.entries, last.Value.(entry[K, V]).key)
	}
}
