package prefetch

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// taskKind selects the handler of a task. Each kind has its own workers, so that a slow download
// delays no task of another kind.
type taskKind int

const (
	taskScan      taskKind = iota // compare all pins with the metadata
	taskImage                     // fetch this node's blobs of the image repo@digest
	taskSiteImage                 // link the blobs of the mirrored image repo@digest, if it is pinned for sites
	taskRelease                   // remove the provisional links of repo that nothing requires
	taskScanRepo                  // compare the pins with the images of repo
	taskFollow                    // compare the followRule of repo, tag and platform with the upstream
	taskFollowTag                 // taskFollow for a rule without a wildcard, as of an image in a list
	taskSummary                   // find the pins that the metadata shows to be incomplete
	taskBlob                      // make a cached copy of the blob repo@digest
	numTaskKinds                  // not a kind
)

// task is a unit of work. It only names its subject: the handler reads the current state.
type task struct {
	kind     taskKind
	repo     string
	tag      string
	platform string
	digest   digest.Digest
	size     int64 // of the blob of a taskBlob; 0 if it is unknown
}

// maxRetryDelay caps the back-off of a task.
const maxRetryDelay = 10 * time.Minute

// queue holds each task at most once, and never runs a task twice at the same time. A task that
// fails stays in the queue and runs again with exponential back-off.
type queue struct {
	wake [numTaskKinds]chan struct{} // capacity 1: ready may have a task

	mu      sync.Mutex
	entries map[task]*queueEntry
	ready   [numTaskKinds][]task // in the order of arrival
}

// queueEntry is the state of a task that is ready, running, or waiting for its retry.
type queueEntry struct {
	isRunning  bool
	runAgain   bool          // the task was added while it was running
	againAfter time.Duration // not 0 if addAfter added the task while it was running
	isRetry    bool          // at least one back-off has ended since the task last succeeded
	delay      time.Duration // of the last back-off
	timer      *time.Timer   // not nil while the task waits
}

func newQueue() *queue {
	q := &queue{entries: map[task]*queueEntry{}}
	for kind := range q.wake {
		q.wake[kind] = make(chan struct{}, 1)
	}
	return q
}

// add makes t ready, even if it is waiting for a retry. It does not block.
func (q *queue) add(t task) { q.addWithLimit(t, -1) }

// addWithLimit makes t ready, or has it run again if it is running. It drops a new task and returns false if
// limit tasks of its kind are already ready. A negative limit means no limit.
func (q *queue) addWithLimit(t task, limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch e := q.entries[t]; {
	case e == nil && limit >= 0 && len(q.ready[t.kind]) >= limit:
		return false
	case e == nil:
		q.entries[t] = &queueEntry{}
		q.pushLocked(t)
	case e.isRunning:
		e.runAgain = true
	case e.timer != nil:
		e.timer.Stop()
		e.timer = nil
		q.pushLocked(t)
	}
	return true
}

// addAfter makes t ready after delay, unless t is already ready or waiting. If t is running, the delay begins
// when that run ends. It drops a new task and returns false if the queue already holds limit tasks.
func (q *queue) addAfter(t task, delay time.Duration, limit int) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch e := q.entries[t]; {
	case e == nil && len(q.entries) >= limit:
		return false
	case e == nil:
		q.entries[t] = &queueEntry{}
		q.pushAfterLocked(t, delay, false)
	case e.isRunning:
		e.againAfter = delay
	}
	return true
}

// pushAfterLocked makes t ready after delay. isBackoff marks the next run as a retry after a failure.
func (q *queue) pushAfterLocked(t task, delay time.Duration, isBackoff bool) {
	e := q.entries[t]
	var timer *time.Timer
	timer = time.AfterFunc(delay, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if e.timer == timer { // otherwise add has made the task ready already
			e.timer = nil
			e.isRetry = isBackoff
			q.pushLocked(t)
		}
	})
	e.timer = timer
}

func (q *queue) pushLocked(t task) {
	q.ready[t.kind] = append(q.ready[t.kind], t)
	backoff.Wake(q.wake[t.kind])
}

// taskHandler runs a task. isRetry is true if the task failed before and has waited since.
type taskHandler func(ctx context.Context, t task, isRetry bool) error

// serve starts the tasks of one kind in their order, at most limit at once. It returns when ctx and these tasks have ended.
// firstDelay is the back-off after a task's first failure.
func (q *queue) serve(ctx context.Context, kind taskKind, limit int64, firstDelay time.Duration, handle taskHandler) {
	var running sync.WaitGroup
	defer running.Wait()

	slots := semaphore.NewWeighted(limit)
	for slots.Acquire(ctx, 1) == nil {
		if t, isRetry, ok := q.pop(kind); ok {
			running.Go(func() {
				defer slots.Release(1)
				q.finish(t, handle(ctx, t, isRetry), firstDelay)
			})
			continue
		}

		slots.Release(1)
		select {
		case <-q.wake[kind]:
		case <-ctx.Done():
		}
	}
}

// pop marks the oldest ready task of a kind as running, and returns it.
func (q *queue) pop(kind taskKind) (t task, isRetry, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ready[kind]) == 0 {
		return t, false, false
	}
	t = q.ready[kind][0]
	q.ready[kind] = q.ready[kind][1:]
	e := q.entries[t]
	e.isRunning = true
	return t, e.isRetry, true
}

// finish forgets a task that succeeded, and schedules the retry of one that failed.
func (q *queue) finish(t task, err error, firstDelay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.entries[t]
	againAfter := e.againAfter
	e.isRunning = false
	e.againAfter = 0
	switch {
	case e.runAgain:
		e.runAgain = false
		q.pushLocked(t)
	case err == nil && againAfter > 0:
		e.delay = 0
		q.pushAfterLocked(t, againAfter, false)
	case err == nil:
		delete(q.entries, t)
	default:
		e.delay = backoff.Exponential{First: firstDelay, Max: maxRetryDelay}.Next(e.delay)
		q.pushAfterLocked(t, e.delay, true)
	}
}

// stopTimers cancels all retries. Call it after every serve has returned.
func (q *queue) stopTimers() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, e := range q.entries {
		if e.timer != nil {
			e.timer.Stop()
		}
	}
}
