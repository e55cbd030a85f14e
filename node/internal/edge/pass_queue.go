package edge

import (
	"context"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxConcurrentImages is how many images a pass compares or switches at a time. Their manifests share requests, and
	// their writes share the syncs of Raft.
	maxConcurrentImages = 256
	// maxStartedImages limits the memory of the images that wait for their blobs, and so how many a small image can pass.
	maxStartedImages = 1024
	// imagesPerRefill start together once that limit was reached, so that their manifests share a request.
	imagesPerRefill = 32
	// maxConcurrentParts is how many attachments of one manifest are compared at a time, and how many images of one group.
	maxConcurrentParts = 32
)

// imageQueue runs the entries of a pass. Only its manifests tell whether an image is small, so an image that waits for
// its blobs lets the next one read those.
type imageQueue struct {
	started  sync.WaitGroup
	places   *semaphore.Weighted // for the images that have started and not ended
	count    int                 // of the images that were started
	planning sync.WaitGroup      // the images that do not know their missing blobs yet
	working  chan struct{}       // a semaphore for the images that do not wait for blobs

	mu    sync.Mutex
	lanes map[laneKey]*lane
}

func newImageQueue() *imageQueue {
	return &imageQueue{
		places:  semaphore.NewWeighted(maxStartedImages),
		working: make(chan struct{}, maxConcurrentImages),
		lanes:   map[laneKey]*lane{},
	}
}

// start waits until there is room for another image, and calls work in the background. Only one goroutine may call it.
func (q *imageQueue) start(work func(*imageTurn)) {
	if !q.places.TryAcquire(1) {
		_ = q.places.Acquire(context.Background(), imagesPerRefill) // the images end with their pass
		q.places.Release(imagesPerRefill - 1)
	}
	q.working <- struct{}{}
	q.planning.Add(1)
	q.count++
	turn := &imageTurn{queue: q, position: q.count, finishPlanning: sync.OnceFunc(q.planning.Done)}
	q.started.Go(func() {
		work(turn)
		turn.finishPlanning()
		<-q.working
		q.places.Release(1)
	})
}

func (q *imageQueue) wait() { q.started.Wait() }

func (q *imageQueue) findOrAddLane(key laneKey) *lane {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lanes[key] == nil {
		q.lanes[key] = newLane(key)
	}
	return q.lanes[key]
}

// imageTurn is the place of one image in an imageQueue.
type imageTurn struct {
	queue          *imageQueue
	position       int
	finishPlanning func()
	hasCopies      atomic.Bool
	copies         sync.WaitGroup
}

// startCopies calls copyBlob in the background with each index of blobs, once the lane admits that blob. It is safe for
// concurrent use.
func (t *imageTurn) startCopies(key laneKey, blobs []oci.Descriptor, copyBlob func(i int)) {
	t.hasCopies.Store(true)
	t.copies.Add(len(blobs))

	copies := make([]*blobCopy, len(blobs))
	for i, b := range blobs {
		copies[i] = &blobCopy{digest: b.Digest, size: b.Size, position: t.position, run: func() { copyBlob(i) }, done: t.copies.Done}
	}
	t.queue.findOrAddLane(key).add(copies)
}

// waitForCopies must follow the last call of startCopies.
func (t *imageTurn) waitForCopies() {
	t.finishPlanning()
	if !t.hasCopies.Load() {
		return
	}
	<-t.queue.working
	t.copies.Wait()
	t.queue.working <- struct{}{}
}
