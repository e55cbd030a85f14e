package metadata

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// taskGroup owns goroutines: close cancels their context and waits for them.
type taskGroup struct {
	mu           sync.Mutex
	closed       bool
	wg           sync.WaitGroup
	cancel       context.CancelFunc
	bind         func(f func(context.Context)) func()                            // binds f to the group's context
	withShutdown func(ctx context.Context) (context.Context, context.CancelFunc) // derives a context that close also cancels
}

func newTaskGroup() *taskGroup {
	life, end := context.WithCancel(context.Background())
	return &taskGroup{
		cancel: end,
		bind:   func(f func(context.Context)) func() { return func() { f(life) } },
		withShutdown: func(ctx context.Context) (context.Context, context.CancelFunc) {
			ctx, cancel := context.WithCancel(ctx)
			stop := context.AfterFunc(life, cancel)
			return ctx, func() { stop(); cancel() }
		},
	}
}

// start runs f in a new goroutine. It returns false if the group is closed.
func (t *taskGroup) start(f func(ctx context.Context)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.wg.Go(t.bind(f))
	return true
}

// enter registers the calling goroutine with the group, so that close waits until it calls leave.
// close also cancels the returned context.
func (t *taskGroup) enter(ctx context.Context) (_ context.Context, leave func(), err error) {
	if err := t.acquire(); err != nil {
		return nil, nil, err
	}
	ctx, cancel := t.withShutdown(ctx)
	return ctx, func() { cancel(); t.release() }, nil
}

// acquire registers a task, or returns errClosed. close waits until release is called. Unlike enter,
// acquire creates no context, so the caller wraps blocking calls in withShutdown.
func (t *taskGroup) acquire() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return errClosed
	}
	t.wg.Add(1)
	return nil
}

func (t *taskGroup) release() { t.wg.Done() }

func (t *taskGroup) isClosed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.closed
}

func (t *taskGroup) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.cancel()
	t.wg.Wait()
}

// callBatcher shares each call of run among many callers, one call at a time. Unlike with single
// flight, a caller always waits for the next call and never joins a running one. A result holds only
// for the moment its call began, so it is invalid for a later read or retry (etcd-io/etcd#20418).
type callBatcher[T any] struct {
	tasks   *taskGroup
	timeout func() time.Duration // returns the time limit for one call
	run     func(ctx context.Context) (T, error)

	mu      sync.Mutex
	running bool
	next    *batchedCall[T]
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
	if r.next == nil {
		r.next = &batchedCall[T]{done: make(chan struct{})}
	}
	call := r.next
	if !r.running {
		r.running = r.tasks.start(r.loop)
	}
	ok := r.running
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

// loop makes calls until no caller is waiting.
func (r *callBatcher[T]) loop(ctx context.Context) {
	for {
		r.mu.Lock()
		call := r.next
		r.next = nil
		r.running = call != nil
		r.mu.Unlock()
		if call == nil {
			return
		}
		limited, cancel := context.WithTimeout(ctx, r.timeout())
		call.val, call.err = r.run(limited)
		cancel()
		close(call.done)
	}
}

// leaderWatchers holds callbacks for leader changes. They run on Raft's main goroutine, so they must
// not block.
type leaderWatchers struct {
	mu     sync.Mutex
	lastID int
	all    map[int]func(leader string)
	latest atomic.Value // string: the last leader that was known
}

// lastLeader returns the current leader or, during an election, the previous one. It returns "" if
// there has been none.
func (w *leaderWatchers) lastLeader() string {
	id, _ := w.latest.Load().(string)
	return id
}

func (w *leaderWatchers) add(f func(leader string)) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all == nil {
		w.all = make(map[int]func(string))
	}
	w.lastID++
	n := w.lastID
	w.all[n] = f
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.all, n)
	}
}

func (w *leaderWatchers) notify(leader string) {
	if leader != "" {
		w.latest.Store(leader)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.all {
		f(leader)
	}
}
