package metadata

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/tasks"
)

// taskGroup owns the goroutines of a Catalog, and refuses its callers with errClosed after Close.
type taskGroup struct{ tasks.Group }

// enter registers the calling goroutine with the group, so that Close waits until it calls leave.
// Close also cancels the returned context.
func (t *taskGroup) enter(ctx context.Context) (_ context.Context, leave func(), err error) {
	if err := t.acquire(); err != nil {
		return nil, nil, err
	}
	ctx, cancel := t.WithShutdown(ctx)
	return ctx, func() { cancel(); t.Release() }, nil
}

// acquire registers a task, or returns errClosed. Close waits until Release is called. Unlike enter,
// acquire creates no context, so the caller wraps blocking calls in WithShutdown.
func (t *taskGroup) acquire() error {
	if !t.Acquire() {
		return errClosed
	}
	return nil
}

const (
	// maxOverlappingCalls limits the calls that a callBatcher runs at once.
	maxOverlappingCalls = 32
	// overlapsPerCall is how many calls a callBatcher starts within the duration of one. It adds at most
	// a 24th of a round trip to a caller's wait.
	overlapsPerCall = 24
	// minOverlapDelay keeps calls within a zone from overlapping, where larger batches are worth more.
	minOverlapDelay = 5 * time.Millisecond
)

// callBatcher shares each call of run among many callers. Unlike with single flight, a caller always
// waits for the next call and never joins a running one. A result holds only for the moment its call
// began, so it is invalid for a later read or retry (etcd-io/etcd#20418).
type callBatcher[T any] struct {
	tasks   *taskGroup
	timeout func() time.Duration // returns the time limit for one call
	run     func(ctx context.Context) (T, error)
	// mayOverlap, if set, reports whether the next call may start while slow ones are still running.
	// Otherwise calls run one at a time. It is called with mu held.
	mayOverlap func() bool

	mu           sync.Mutex
	running      int             // goroutines in loop
	next         *batchedCall[T] // the call that new callers join; it has not begun
	lastStart    time.Time       // when the latest call began
	lastDuration time.Duration   // of the latest call that succeeded
	overlapTimer *time.Timer     // runs startOverlappingCall
}

// batchedCall is one call of run. val and err are valid once done is closed.
type batchedCall[T any] struct {
	done chan struct{}
	val  T
	err  error
}

// awaitNext returns the result of a call of run that starts after awaitNext was called.
func (r *callBatcher[T]) awaitNext(ctx context.Context) (T, error) {
	r.mu.Lock()
	isNew := r.next == nil
	if isNew {
		r.next = &batchedCall[T]{done: make(chan struct{})}
	}
	call, ok := r.next, true
	if r.running == 0 {
		ok = r.startLoopLocked()
	} else if isNew && r.mayOverlap != nil {
		r.scheduleOverlapLocked()
	}
	r.mu.Unlock()
	var none T
	if !ok {
		return none, errClosed
	}
	select {
	case <-call.done:
		return call.val, call.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// startLoopLocked runs r.loop in a new goroutine. It returns false if the task group is closed. r.mu must be
// held.
func (r *callBatcher[T]) startLoopLocked() bool {
	if !r.tasks.Go(r.loop) {
		return false
	}
	r.running++
	return true
}

// overlapDelayLocked returns how much longer the next call must wait for the running ones. r.mu must
// be held.
func (r *callBatcher[T]) overlapDelayLocked() time.Duration {
	return max(minOverlapDelay, r.lastDuration/overlapsPerCall) - time.Since(r.lastStart)
}

// scheduleOverlapLocked sets the timer that starts the next call while earlier calls are still running. r.mu
// must be held.
func (r *callBatcher[T]) scheduleOverlapLocked() {
	if r.overlapTimer == nil {
		r.overlapTimer = time.AfterFunc(r.overlapDelayLocked(), r.startOverlappingCall)
		return
	}
	r.overlapTimer.Reset(r.overlapDelayLocked())
}

// startOverlappingCall starts the next call beside the running ones, if callers still wait for it.
func (r *callBatcher[T]) startOverlappingCall() {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.next == nil || r.running >= maxOverlappingCalls || !r.mayOverlap():
	case r.overlapDelayLocked() > 0:
		r.scheduleOverlapLocked()
	default:
		r.startLoopLocked() // after the shutdown, a running loop takes the call
	}
}

// loop makes calls until no caller is waiting.
func (r *callBatcher[T]) loop(ctx context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.next != nil {
		call := r.next
		began := time.Now()
		r.next = nil
		r.lastStart = began
		r.mu.Unlock()
		limited, cancel := context.WithTimeout(ctx, r.timeout())
		call.val, call.err = r.run(limited)
		cancel()
		close(call.done)
		r.mu.Lock()
		if call.err == nil {
			r.lastDuration = time.Since(began)
		}
	}
	r.running--
}
