package reconcile

import (
	"context"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// MaxLargeCopies is how many large blobs are copied at once.
	MaxLargeCopies = 4
	// maxSmallCopies limits the copies of any size, each of which takes a connection and a file.
	maxSmallCopies = 64
	// memoryPerCopy is how much of the process's memory limit allows one of those.
	memoryPerCopy = 8 << 20
	// windowBytes is the most bytes of small blobs in flight. A large blob counts as its share of them, because TCP limits the rest.
	windowBytes = 4 << 20
	// quickCopyTime is more than a round trip between continents, and less than one by satellite.
	quickCopyTime = 500 * time.Millisecond
	// slowCopyTime also allows for a new connection. A small copy that takes longer has waited in a queue.
	slowCopyTime = 3 * quickCopyTime
	// wideningFactor makes the steps few. Until the connections of a step are open, net/http dials one more for each request.
	wideningFactor = 4
)

// copyWindow runs copies in the background, and limits their bytes in flight, so that small blobs fill a long link.
//
// It starts as narrow as for large blobs, and widens while copies are quick. So a thin link, a slow disk, a rate limit and the
// traffic of clients keep it narrow. It is safe for concurrent use.
type copyWindow struct {
	bytes    *semaphore.Weighted
	running  sync.WaitGroup
	maxWidth int64

	mu          sync.Mutex
	width       int64 // how many of the smallest blobs fit
	quickCopies int64 // in a row, at this width
}

func (rc *Reconciler) newCopyWindow() *copyWindow {
	w := &copyWindow{bytes: semaphore.NewWeighted(windowBytes), width: MaxLargeCopies, maxWidth: MaxLargeCopies}
	if rc.self.HasOtherZones() { // within a zone, more copies would only take the disk from clients
		affordable := debug.SetMemoryLimit(-1) / memoryPerCopy // a negative value only reads the limit
		w.maxWidth = min(max(affordable, MaxLargeCopies), maxSmallCopies)
	}
	return w
}

// sharedWindow is one copyWindow for the callers that run at the same time. The next caller after a pause gets a new one,
// because the link may have changed. The zero value is ready to use.
type sharedWindow struct {
	mu     sync.Mutex
	window *copyWindow
	users  int
}

// join returns the window. The caller calls leave when its own copies have ended.
func (s *sharedWindow) join(newWindow func() *copyWindow) *copyWindow {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == 0 {
		s.window = newWindow()
	}
	s.users++
	return s.window
}

func (s *sharedWindow) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
}

// start waits for room, and then runs makeCopy in the background. It fails only if ctx ends first. A size that is not
// positive is unknown.
func (w *copyWindow) start(ctx context.Context, size int64, makeCopy func() (isMade bool)) error {
	weight := w.weigh(size)
	if err := w.bytes.Acquire(ctx, weight); err != nil {
		return err
	}
	w.running.Go(func() {
		defer w.bytes.Release(weight)
		began := time.Now()
		isMade := makeCopy()
		if isSmallBlob(size) {
			w.adjustWidth(isMade, time.Since(began))
		}
	})
	return nil
}

func (w *copyWindow) wait() { w.running.Wait() }

func isSmallBlob(size int64) bool { return size > 0 && size < windowBytes/MaxLargeCopies }

func (w *copyWindow) weigh(size int64) int64 {
	if !isSmallBlob(size) {
		return windowBytes / MaxLargeCopies
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(size, windowBytes/w.width)
}

// adjustWidth takes the result of a small copy. The window widens once it has been filled with quick ones.
func (w *copyWindow) adjustWidth(isMade bool, took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.quickCopies++
	switch {
	case !isMade || took >= slowCopyTime:
		w.width = max(w.width/2, MaxLargeCopies)
		w.quickCopies = 0
	case took >= quickCopyTime:
		w.quickCopies = 0
	case w.quickCopies >= w.width:
		w.width = min(w.width*wideningFactor, w.maxWidth)
		w.quickCopies = 0
	}
}
