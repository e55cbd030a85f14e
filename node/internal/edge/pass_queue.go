package edge

import (
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

const (
	// maxConcurrentImages is how many images a pass compares or switches at a time, and how many of one lane copy their
	// blobs. The copier limits the downloads.
	maxConcurrentImages = 32
	// maxStartedImages limits the memory of the images that wait for their blobs, and so how many a small image can pass.
	maxStartedImages = 1024
)

// lane names the images that copy their blobs in the order of their arrival. They wait for no image of another lane.
type lane struct {
	isRecall    bool
	largestBlob queue.SizeClass
}

// imageQueue runs the entries of a pass. Only its manifests tell whether an image is small, so an image that waits for
// its blobs lets the next one read those.
type imageQueue struct {
	started  errgroup.Group
	planning sync.WaitGroup // the images that do not know their missing blobs yet
	working  chan struct{}  // a semaphore for the images that do not wait for blobs

	mu    sync.Mutex
	lanes map[lane]chan struct{} // semaphores
}

func newImageQueue() *imageQueue {
	q := &imageQueue{working: make(chan struct{}, maxConcurrentImages), lanes: map[lane]chan struct{}{}}
	q.started.SetLimit(maxStartedImages)
	return q
}

// start waits until there is room for another image, and calls work in the background.
func (q *imageQueue) start(work func(*imageTurn)) {
	q.working <- struct{}{}
	q.planning.Add(1)
	turn := &imageTurn{queue: q, finishPlanning: sync.OnceFunc(q.planning.Done)}
	q.started.Go(func() error {
		work(turn)
		turn.finishPlanning()
		<-q.working
		return nil
	})
}

func (q *imageQueue) wait() {
	_ = q.started.Wait() // the entries hold the errors
}

func (q *imageQueue) slotsOf(l lane) chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lanes[l] == nil {
		q.lanes[l] = make(chan struct{}, maxConcurrentImages)
	}
	return q.lanes[l]
}

// imageTurn is the place of one image in an imageQueue. Only the image's own goroutine calls its methods.
type imageTurn struct {
	queue          *imageQueue
	finishPlanning func()
	laneSlots      chan struct{} // nil until the image has a blob to copy
	enterLane      sync.Once
	copies         sync.WaitGroup
}

// startCopy calls copyBlobs in the background, once the image has a slot in its lane. The first call chooses the lane, so
// that attachments do not queue again.
func (t *imageTurn) startCopy(l lane, copyBlobs func()) {
	if t.laneSlots == nil {
		t.laneSlots = t.queue.slotsOf(l)
	}
	t.copies.Go(func() {
		t.enterLane.Do(func() { t.laneSlots <- struct{}{} })
		copyBlobs()
	})
}

// waitForCopies must follow the last call of startCopy.
func (t *imageTurn) waitForCopies() {
	t.finishPlanning()
	if t.laneSlots == nil {
		return
	}
	<-t.queue.working
	t.copies.Wait()
	<-t.laneSlots
	t.queue.working <- struct{}{}
}
