package mirror

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// minManifestBatch is the least number of manifests that are requested together. Fewer might not repay the bytes of
	// another connection.
	minManifestBatch = 8
	// firstManifestBatch is small, because the link may be thin, and the centre may not know the request.
	firstManifestBatch = 32
	// manifestBatchTime is how long a batch should take at most, because the manifests of an urgent image wait behind it.
	manifestBatchTime = time.Second
	// manifestGatherDelay lets the images that start together join one batch.
	manifestGatherDelay = 5 * time.Millisecond
	// omissionsPerManifest is how many empty answers cost the link less than one delivered manifest saves.
	omissionsPerManifest = 4
)

// manifestBatches is the state with which a ListCopier joins concurrent requests for manifests. One batch is under way at a
// time, and the next one gathers meanwhile.
type manifestBatches struct {
	mu        sync.Mutex
	wanted    map[sitelist.ManifestRef]*wantedManifest // an index of queued
	queued    []*wantedManifest                        // begins with the batch that is under way
	isSending bool                                     // a goroutine runs sendManifestBatches, and owns the fields below

	size      int // of the next batch; 0 before the first
	waste     int // empty answers that no delivered manifest has made up for
	hasFailed bool
}

// wantedManifest is a manifest that images wait for.
type wantedManifest struct {
	sitelist.ManifestRef
	done   chan struct{}
	answer sitelist.Manifest // unverified, and valid once done is closed
}

// awaitBatchedManifest returns what the centre sends for ref in a batch. That is the zero value if the caller must request
// the manifest by itself, and so learn why it cannot be had.
func (c *ListCopier) awaitBatchedManifest(ctx context.Context, ref sitelist.ManifestRef) sitelist.Manifest {
	if c.limits.RequestManifests == nil {
		return sitelist.Manifest{}
	}

	b := &c.batches
	b.mu.Lock()
	w := b.wanted[ref]
	if w == nil {
		w = &wantedManifest{ManifestRef: ref, done: make(chan struct{})}
		b.wanted[ref] = w
		b.queued = append(b.queued, w)
	}
	if !b.isSending {
		b.isSending = c.session.m.background.Start(ctx, c.sendManifestBatches) // a stopping node also ends ctx
	}
	b.mu.Unlock()

	select {
	case <-w.done:
		return w.answer
	case <-ctx.Done():
		return sitelist.Manifest{}
	}
}

// sendManifestBatches requests the queued manifests until none is left. It outlasts a pass that a new list interrupts,
// because the next pass waits for the same manifests.
func (c *ListCopier) sendManifestBatches(ctx context.Context) {
	ctx, release := c.bindContext(ctx)
	defer release()

	b := &c.batches
	for {
		backoff.Sleep(ctx, manifestGatherDelay)
		batch, hasQueued := b.peekNext()
		if !hasQueued {
			return
		}

		isWorthIt := len(batch) >= minManifestBatch && !b.hasFailed && b.waste < firstManifestBatch
		if isWorthIt && c.checkAllowed() == nil {
			c.sendManifestBatch(ctx, batch)
		} else {
			b.finish(make([]sitelist.Manifest, len(batch)))
		}
	}
}

// sendManifestBatch makes one request, and fits the size of the next to the time that it took.
func (c *ListCopier) sendManifestBatch(ctx context.Context, batch []*wantedManifest) {
	b := &c.batches
	refs := make([]sitelist.ManifestRef, len(batch))
	for i, w := range batch {
		refs[i] = w.ManifestRef
	}

	began := time.Now()
	answers, linkBytes, err := c.limits.RequestManifests(ctx, refs)
	if err != nil || len(answers) == 0 || len(answers) > len(batch) {
		c.session.m.Log.Debug("the site requests its manifests one by one", "answers", len(answers), "error", err)
		b.hasFailed = true
		answers = make([]sitelist.Manifest, len(batch))
	}
	b.finish(answers)

	for _, answer := range answers {
		if answer.Body == "" {
			b.waste++
		} else {
			b.waste -= omissionsPerManifest
		}
	}
	for c.limiter != nil && linkBytes > 0 {
		n := min(linkBytes, int64(c.limiter.Burst()))
		_ = c.limiter.WaitN(ctx, int(n)) // fails only once the copier is closed
		linkBytes -= n
	}

	fitting := time.Duration(len(answers)) * manifestBatchTime / max(time.Since(began), 1)
	b.size = int(min(max(fitting, firstManifestBatch), sitelist.MaxRequestedManifests))
}

// peekNext returns the next batch. Without one, it ends the caller's turn as the sender.
func (b *manifestBatches) peekNext() (batch []*wantedManifest, hasQueued bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	batch = b.queued[:min(len(b.queued), max(b.size, firstManifestBatch))]
	b.isSending = len(batch) > 0
	return batch, b.isSending
}

// finish hands out the answers for the first manifests of the queue. The others stay for the next batch.
func (b *manifestBatches) finish(answers []sitelist.Manifest) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, w := range b.queued[:len(answers)] {
		w.answer = answers[i]
		close(w.done)
		delete(b.wanted, w.ManifestRef)
	}
	b.queued = slices.Clone(b.queued[len(answers):]) // lets go of the answers
}
