package archive

import (
	"cmp"
	"context"
	"io"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

const (
	// maxBufferedSize is the size in bytes of the largest blob that a transfer holds in memory. Larger ones are streamed.
	maxBufferedSize = minPartSize
	// transferMemory is how many bytes all transfers of a store may hold together. With the garbage that they leave, the
	// command stays under 100 MiB.
	transferMemory = 3 * minPartSize

	bucketTransfers = 10 // at once, to hide the round trips
	diskTransfers   = 1  // more would make a hard disk seek

	// bucketDeletions exceeds bucketTransfers, because a deletion needs neither memory nor bandwidth.
	bucketDeletions = 32
)

// transferBudget limits the number and the memory of a store's transfers.
type transferBudget struct {
	bytes    *semaphore.Weighted
	minShare int64 // what the smallest transfer takes of bytes, which limits their number
}

func newTransferBudget(maxTransfers int64) transferBudget {
	return transferBudget{bytes: semaphore.NewWeighted(transferMemory), minShare: transferMemory / maxTransfers}
}

// forDeletions returns a budget of its own for the deletions in a bucket, and b itself for a disk.
func (b transferBudget) forDeletions() transferBudget {
	if b.minShare == transferMemory/diskTransfers {
		return b
	}
	return newTransferBudget(bucketDeletions)
}

// transferGroup owns the goroutines of some transfers. The first that fails cancels the others. Its creator must
// call wait. A transfer must not start another one, because both could then wait for the budget.
type transferGroup struct {
	budget  transferBudget
	ctx     context.Context // ends when a transfer fails, and with wait
	running *errgroup.Group
}

func (b transferBudget) newGroup(ctx context.Context) *transferGroup {
	running, ctx := errgroup.WithContext(ctx)
	return &transferGroup{budget: b, ctx: ctx, running: running}
}

// readAndStart waits until the budget has room for size bytes, reads them from content, and passes them to transfer
// in the background. It fails once the group has. An error of content leaves the other transfers running.
func (g *transferGroup) readAndStart(content io.Reader, size int64, transfer func(ctx context.Context, body []byte) error) error {
	share, err := g.reserve(size)
	if err != nil {
		return err
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(content, body); err != nil {
		g.budget.bytes.Release(share)
		return err
	}
	g.runWithShare(share, func(ctx context.Context) error { return transfer(ctx, body) })
	return nil
}

// reserve gives the whole budget to a transfer that exceeds it.
func (g *transferGroup) reserve(size int64) (share int64, _ error) {
	share = min(max(size, g.budget.minShare), transferMemory)
	if g.budget.bytes.Acquire(g.ctx, share) != nil {
		return 0, context.Cause(g.ctx)
	}
	return share, nil
}

func (g *transferGroup) runWithShare(share int64, transfer func(context.Context) error) {
	g.running.Go(func() error {
		defer g.budget.bytes.Release(share)
		return transfer(g.ctx)
	})
}

// wait returns once all transfers have ended, with the error of the first that failed. It may be called again.
func (g *transferGroup) wait() error { return g.running.Wait() }

// transferEach calls transfer for several blobs at once, and waits for all. buffered has the bytes that each call
// holds in memory, and is nil if they only stream.
func (b transferBudget) transferEach(ctx context.Context, blobs []digest.Digest, buffered blobSizes, transfer func(context.Context, digest.Digest) error) error {
	group := b.newGroup(ctx)
	for _, blob := range blobs {
		share, err := group.reserve(buffered[blob])
		if err != nil {
			return cmp.Or(group.wait(), err)
		}
		group.runWithShare(share, func(ctx context.Context) error { return transfer(ctx, blob) })
	}
	return group.wait()
}
