// Package lock has a mutex for holders that wait for the network or a timer. In testing/synctest, a goroutine that waits
// for a sync.Mutex stops the clock, so such a holder would never continue. Use sync.Mutex for all others: it is faster.
package lock

import (
	"context"
	"math"
	"sync"

	"golang.org/x/sync/semaphore"
)

// writerWeight is the semaphore's size. A writer takes all of it, and a reader one.
const writerWeight = math.MaxInt32

// Mutex is a sync.RWMutex that serves waiters in order. The zero value is unlocked.
type Mutex struct {
	once  sync.Once
	slots *semaphore.Weighted
}

func (m *Mutex) semaphore() *semaphore.Weighted {
	m.once.Do(func() { m.slots = semaphore.NewWeighted(writerWeight) })
	return m.slots
}

// Lock waits until m has no other holder, and locks it.
func (m *Mutex) Lock() { _ = m.semaphore().Acquire(context.Background(), writerWeight) }

// TryLock locks m if it is free, and reports whether it did.
func (m *Mutex) TryLock() bool { return m.semaphore().TryAcquire(writerWeight) }

// Unlock undoes Lock.
func (m *Mutex) Unlock() { m.semaphore().Release(writerWeight) }

// RLock locks m for reading, beside other readers.
func (m *Mutex) RLock() { _ = m.semaphore().Acquire(context.Background(), 1) }

// RUnlock undoes RLock.
func (m *Mutex) RUnlock() { m.semaphore().Release(1) }
