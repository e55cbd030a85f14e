package edge

import (
	"math/bits"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// The copier serves the blobs of a size class in the order of the calls. A lane therefore hands it only as many as the link
// carries in about laneTargetTime: enough to fill a long link, and so few that a small image soon gets its turn on a thin one.
const (
	laneTargetTime = 2 * time.Second
	// minLaneWindow is the window at the start, in bytes. Blobs that cross together cannot be deltas of each other.
	minLaneWindow = 256 << 10
	maxLaneWindow = 1 << 30
	// minLaneBlobs are under way whatever their size, so that the link is busy while the centre computes a delta.
	minLaneBlobs = 4
	maxLaneBlobs = 256
)

// laneKey names the images that copy their blobs one image after another. They wait for no image of another lane.
type laneKey struct {
	isLocal     bool // the blobs come from a bundle, and wait for no link
	isRecall    bool
	largestBlob queue.SizeClass
	magnitude   int // the images of a lane lack at most eight times as many bytes as each other, or very few
}

// classifyForLane returns the lane of an image that lacks blobs, and downloads them from the centre.
func classifyForLane(blobs []oci.Descriptor, isRecall bool) laneKey {
	var largest, sum int64
	for _, b := range blobs {
		largest = max(largest, b.Size)
		sum += min(b.Size, maxLaneWindow)
	}

	const (
		bitsPerMagnitude = 3
		smallImageBytes  = 32 << 10 // the first magnitude ends at four times this size
	)
	magnitude := bits.Len64(uint64(sum/smallImageBytes)) / bitsPerMagnitude
	return laneKey{isRecall: isRecall, largestBlob: queue.ClassifySize(largest), magnitude: magnitude}
}

// blobCopy is the copy of one blob for one image.
type blobCopy struct {
	digest   digest.Digest
	size     int64
	position int // of the image in the pass
	run      func()
	done     func() // tells the owner of the copy's goroutine that it ends
}

// lane starts copies in the order of their images.
type lane struct {
	isLocal bool

	mu      sync.Mutex
	waiting []*blobCopy            // sorted by position
	seen    map[digest.Digest]bool // a blob that images share crosses the link only for the first
	running int
	// downloads and bytes count those running copies that cross the link.
	downloads int
	bytes     int64
	window    int64 // the limit of bytes
}

func newLane(key laneKey) *lane {
	return &lane{isLocal: key.isLocal, seen: map[digest.Digest]bool{}, window: minLaneWindow}
}

// add queues copies of one image, of which there must be some. Each of them runs, also after the pass was cancelled.
func (l *lane) add(copies []*blobCopy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := sort.Search(len(l.waiting), func(i int) bool { return l.waiting[i].position > copies[0].position })
	l.waiting = slices.Insert(l.waiting, i, copies...)
	l.startAdmitted()
}

// startAdmitted starts the first waiting copies, as far as they fit. The caller holds the lock.
func (l *lane) startAdmitted() {
	for len(l.waiting) > 0 && l.running < maxLaneBlobs {
		next := l.waiting[0]
		isDownload := !l.isLocal && !l.seen[next.digest]
		if isDownload && l.downloads >= minLaneBlobs && next.size > l.window-l.bytes {
			return
		}

		l.waiting[0] = nil
		l.waiting = l.waiting[1:]
		l.running++
		if isDownload {
			l.seen[next.digest] = true
			l.downloads++
			l.bytes += next.size
		}
		go l.runCopy(next, isDownload)
	}
}

// runCopy runs c, and starts the copies that follow it. The window grows fourfold with each round trip until downloads take
// laneTargetTime.
func (l *lane) runCopy(c *blobCopy, isDownload bool) {
	defer c.done()
	began := time.Now()
	c.run()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.running--
	switch {
	case !isDownload:
	case time.Since(began) > laneTargetTime:
		l.window = max(l.window-c.size/2, minLaneWindow)
	case l.bytes >= l.window/2: // a window that is not used has proved nothing
		l.window = min(l.window+3*c.size, maxLaneWindow)
	}
	if isDownload {
		l.downloads--
		l.bytes -= c.size
	}
	l.startAdmitted()
}
