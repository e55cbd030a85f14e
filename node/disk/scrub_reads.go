package disk

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"
)

// A client that gets wrong bytes cannot say so, but it tries again. So a blob is verified after its
// second read within readCountWindow. The next checks follow after 8, 32, 128 reads and so on, which
// keeps them cheap for a popular blob.

const (
	readCountWindow = time.Hour
	maxCountedBlobs = 10_000 // more blobs than this start a new window
	maxQueuedChecks = 256
	// minRereadCheckRate is the least speed of these checks, in bytes per second. It is above the
	// default ScrubRate because a client is waiting, and the file is usually in the page cache.
	minRereadCheckRate = 32 << 20
)

// readCounter counts the reads of each blob that reached its end, and queues checks.
type readCounter struct {
	due chan digest.Digest // blobs to verify; nil unless Config.VerifyRereads is set

	mu          sync.Mutex
	windowStart time.Time
	byDigest    map[digest.Digest]readCount
}

type readCount struct{ reads, checkedAt int }

// add counts one read of d, and queues d for verification if a check is due. If the queue is full, the next
// read tries again.
func (c *readCounter) add(d digest.Digest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byDigest == nil || len(c.byDigest) > maxCountedBlobs || time.Since(c.windowStart) >= readCountWindow {
		c.byDigest = map[digest.Digest]readCount{}
		c.windowStart = time.Now()
	}
	count := c.byDigest[d]
	count.reads++
	if count.reads >= max(2, 4*count.checkedAt) {
		select {
		case c.due <- d:
			count.checkedAt = count.reads
		default:
		}
	}
	c.byDigest[d] = count
}

// verifyOftenReadBlobs verifies the blobs that are queued because they were read repeatedly, one at a time,
// until ctx ends.
func (s *Store) verifyOftenReadBlobs(ctx context.Context) {
	var c *scrubber
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-s.reads.due:
			if c == nil { // an idle node needs no buffer
				c = s.newScrubber(rate.Limit(max(s.cfg.ScrubRate, minRereadCheckRate)))
			}
			_ = c.verifyBlob(ctx, d, false) // verifyBlob logs damage, and quarantines the blob
		}
	}
}
