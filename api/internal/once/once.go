package once

import (
	"context"
	"crypto/sha256"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// These constants bound a Table. A result may hold a secret, so it stays only as long as a repeat is likely.
const (
	MaxResults = 256
	ResultTTL  = 5 * time.Minute
)

// Key identifies a request with its sender and its values.
type Key [sha256.Size]byte

// Table holds the requests that run, and the latest results. Its zero value is empty, and it is safe for concurrent use.
type Table[R any] struct {
	mu      sync.Mutex
	running map[Key]chan struct{} // closed when the request ends; admission limits their number
	results *simplelru.LRU[Key, entry[R]]
}

type entry[R any] struct {
	result *R
	expiry *time.Timer
}

// Do returns the result of an earlier request with the key, and waits for one that still runs. Without one, it calls
// act and returns nil. act returns its result, or nil if it has failed and a repeat may try again.
func (t *Table[R]) Do(ctx context.Context, key Key, act func() *R) (earlier *R, _ error) {
	for {
		earlier, other := t.begin(key)
		if earlier != nil {
			return earlier, nil
		}
		if other == nil {
			break
		}

		select {
		case <-other:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}

	var result *R
	defer func() { t.finish(key, result) }() // also after a panic, or the repeats would wait in vain
	result = act()
	return nil, nil
}

// begin returns the result for key, or the end of the request that runs. If there is neither, the caller must call finish.
func (t *Table[R]) begin(key Key) (earlier *R, other <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.running == nil {
		t.running = map[Key]chan struct{}{}
		t.results, _ = simplelru.NewLRU(MaxResults, func(_ Key, e entry[R]) { e.expiry.Stop() })
	}
	if e, isKnown := t.results.Peek(key); isKnown {
		return e.result, nil
	}
	if done, isRunning := t.running[key]; isRunning {
		return nil, done
	}

	t.running[key] = make(chan struct{})
	return nil, nil
}

func (t *Table[R]) finish(key Key, result *R) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if result != nil {
		t.results.Add(key, entry[R]{result: result, expiry: time.AfterFunc(ResultTTL, func() { t.forget(key) })})
	}
	close(t.running[key])
	delete(t.running, key)
}

func (t *Table[R]) forget(key Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.results.Remove(key)
}
