package mirror

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/mesh"
)

const (
	// maxTinyListBlob, in bytes, divides the lane of small deltas, whose larger blobs can take minutes on a thin link.
	maxTinyListBlob = 1 << 20
	// maxListBodies exceeds all slots of a ListCopier, so that its client has no second queue, in which a recall would wait.
	maxListBodies = 16
	// abandonPollInterval is how soon an abandoned download loses its slot.
	abandonPollInterval = 100 * time.Millisecond
)

// SizeClass groups the blobs of a site list. A blob never has to wait for those of a larger class, whose deltas may take minutes.
type SizeClass int

const (
	tinyBlobs SizeClass = iota
	smallBlobs
	mediumBlobs
	largeBlobs
)

// ClassifySize returns the class of a blob of so many bytes.
func ClassifySize(bytes int64) SizeClass {
	switch {
	case bytes <= maxTinyListBlob:
		return tinyBlobs
	case bytes <= mesh.MaxSmallLaneSize:
		return smallBlobs
	case bytes <= mesh.MaxMediumLaneSize:
		return mediumBlobs
	}
	return largeBlobs
}

// downloadSlots limits concurrent downloads. Each channel is a semaphore.
type downloadSlots struct {
	shared   chan struct{}
	reserved map[SizeClass]chan struct{}
}

func newDownloadSlots(bytesPerSecond int64) downloadSlots {
	return downloadSlots{
		shared: make(chan struct{}, downloadConcurrencyFor(bytesPerSecond)),
		reserved: map[SizeClass]chan struct{}{
			tinyBlobs:   make(chan struct{}, 1),
			smallBlobs:  make(chan struct{}, 1),
			mediumBlobs: make(chan struct{}, 1),
		},
	}
}

// acquire waits for a slot for a blob of the given size, and returns the function that frees it.
func (s downloadSlots) acquire(ctx context.Context, size int64) (release func(), err error) {
	reserved := s.reserved[ClassifySize(size)] // nil for a large blob, and so never ready
	select {
	case s.shared <- struct{}{}:
		return func() { <-s.shared }, nil
	case reserved <- struct{}{}:
		return func() { <-reserved }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// acquireSlotFor waits until the blob of req may be downloaded. A download that is running needs no further slot: in
// the queue, the next list would lose it, together with a half-rebuilt layer.
func (c *ListCopier) acquireSlotFor(ctx context.Context, req fetchRequest) (release func(), err error) {
	if c.session.m.localFetches.findJob(req) != nil {
		return func() {}, nil
	}
	if req.isRecall {
		return c.recallSlots.acquire(ctx, req.Size)
	}
	return c.releaseSlots.acquire(ctx, req.Size)
}

// releaseAfterDownload calls release once the download of req has ended, or no list wants it. It does not wait for that.
func (c *ListCopier) releaseAfterDownload(req fetchRequest, release func()) {
	m := c.session.m
	j := m.localFetches.findJob(req)
	if j == nil {
		release()
		return
	}
	m.background.Start(c.lifetime, func(context.Context) { // a stopping node needs no slots
		defer release()
		for !c.hasAbandoned(j) {
			select {
			case <-j.done:
				return
			case <-c.lifetime.Done():
				return
			case <-time.After(abandonPollInterval):
			}
		}
	})
}
