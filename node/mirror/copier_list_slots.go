package mirror

import (
	"context"
	"math"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// abandonPollInterval is how soon an abandoned download loses its turn.
const abandonPollInterval = 100 * time.Millisecond

// admitDownload waits until the blob of req may be downloaded. A download that is running needs no further turn: in
// the queue, the next list would lose it, together with a half-rebuilt layer.
func (c *ListCopier) admitDownload(ctx context.Context, req fetchRequest, hasUsedLink func() bool) (release func(), err error) {
	if c.session.m.localFetches.findJob(req) != nil {
		return func() {}, nil
	}

	transfer := queue.Request{
		Priority: queue.Background,
		Kind:     queue.Blob,
		Size:     req.Size,
		Streams:  int(downloadConcurrencyFor(c.limits.Rate)),
		MaxBytes: c.maxBytesUnderWay,

		HasUsedLink: hasUsedLink,
	}
	if req.isRecall {
		transfer.Priority = queue.Recall
	}
	return c.session.client.limits.queue.Admit(ctx, transfer)
}

// maxBytesUnderWay keeps what crosses the link before it is read within the site's rate and budget.
func (c *ListCopier) maxBytesUnderWay() int64 {
	limit := int64(math.MaxInt64)
	if c.limits.Rate > 0 {
		limit = c.limits.Rate / 2
	}
	if c.limits.BudgetLeft != nil {
		limit = min(limit, c.limits.BudgetLeft())
	}
	return limit
}

// releaseAfterDownload calls release once the download of req has ended, or no list wants it. It does not wait for that.
func (c *ListCopier) releaseAfterDownload(req fetchRequest, release func()) {
	m := c.session.m
	j := m.localFetches.findJob(req)
	if j == nil {
		release()
		return
	}
	m.background.Start(c.lifetime, func(context.Context) { // a stopping node needs no queue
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
