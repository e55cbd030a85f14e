package mirror

import (
	"context"
	"io"
	"time"

	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// limitBody returns the body of j's download as one that shares the link of o. While isAwaited is false, it also keeps
// the limits for background downloads. It sets d.Priority.
func (o *upstreamClient) limitBody(ctx context.Context, j *fetchJob, d queue.Download, isAwaited func() bool) io.ReadCloser {
	d.Priority = func() queue.Priority {
		switch {
		case isAwaited():
			return queue.Client
		case j.interest.IsRecall():
			return queue.Recall
		}
		return queue.Background
	}

	return &backgroundBody{o.limits.queue.Share(ctx, d), ctx, o.m, j, isAwaited}
}

// backgroundBody holds a download to Config.Rate, and to a site's limits, while no client waits for it. It fails instead of
// blocking when a site's limits are reached, because the mesh would take a blocked read for a stalled link, and reconnect.
type backgroundBody struct {
	io.ReadCloser
	ctx       context.Context
	m         *Mirror
	job       *fetchJob
	isAwaited func() bool
}

// Read implements io.Reader.
func (b *backgroundBody) Read(p []byte) (int, error) {
	if b.isAwaited() {
		return b.ReadCloser.Read(p)
	}

	limiter, err := b.m.checkSiteLimits(b.job)
	if err != nil {
		return 0, err
	}
	limiters := [...]*rate.Limiter{limiter, b.m.backgroundLimiter}
	for _, l := range limiters {
		if l != nil {
			p = p[:min(len(p), l.Burst())]
		}
	}

	n, err := b.ReadCloser.Read(p)
	if n > 0 && b.job.list != nil {
		b.job.list.lastReceived.Store(new(time.Now()))
	}
	for _, l := range limiters {
		if l != nil {
			_ = l.WaitN(b.ctx, n) // fails only after a cancellation, which the next Read reports
		}
	}
	return n, err
}

// newBackgroundLimiter returns the limiter for background downloads, or nil for no limit. Its burst
// is small, so that no single wait looks like a stalled download.
func newBackgroundLimiter(bytesPerSecond int64) *rate.Limiter {
	if bytesPerSecond <= 0 {
		return nil
	}
	return rate.NewLimiter(rate.Limit(bytesPerSecond), int(max(4<<10, min(64<<10, bytesPerSecond/8))))
}
