package census

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// maxListedLosses limits the blobs that wait for Config.OnLoss.
	maxListedLosses = 1000
	// lossInterval is the least time between two calls of Config.OnLoss.
	lossInterval = time.Second
)

// lossQueue holds the blobs that Config.OnLoss has yet to receive.
type lossQueue struct {
	due chan struct{} // capacity 1

	mu    sync.Mutex
	blobs []digest.Digest // more than maxListedLosses stand for all blobs
}

func (q *lossQueue) add(ds ...digest.Digest) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.blobs) <= maxListedLosses {
		q.blobs = append(q.blobs, ds...)
	}
	backoff.Wake(q.due)
}

func (q *lossQueue) takeAll() (ds []digest.Digest) {
	q.mu.Lock()
	defer q.mu.Unlock()
	ds = q.blobs
	q.blobs = nil
	return ds
}

// reportLosses passes the queued blobs to Config.OnLoss until ctx ends. It has a goroutine of its own, so that
// the counts stay current while OnLoss waits for a quorum.
func (c *Census) reportLosses(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.losses.due:
		}
		ds := c.losses.takeAll()
		if len(ds) == 0 {
			continue
		}
		listed := ds
		if len(ds) > maxListedLosses {
			listed = nil
		}
		if err := c.cfg.OnLoss(ctx, listed); err != nil {
			c.cfg.Log.Debug("could not record which images have lost blobs; retrying", "error", err)
			c.losses.add(ds...)
		}
		backoff.Sleep(ctx, lossInterval)
	}
}
