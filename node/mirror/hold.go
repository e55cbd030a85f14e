package mirror

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// replicateBlob has one fetcher download a blob if the mesh lacks it, and copy it to its owners as
// after a push. If that fetcher fails, the next one continues.
func (m *Mirror) holdAnywhere(ctx context.Context, u *upstreamConfig, o order) error {
	// LinkBlob checks this too, but only after the copies are made.
	if err := m.authorizeBlob(ctx, u, o, true); err != nil {
		return err
	}
	_, err := m.fetchOnAnyNode(ctx, u, o, newSteps())
	return err
}

// copyLimitsFor returns the limits that background copies from repo's upstream share on this node.
func (m *Mirror) shareOf(repo string) *share {
	if u := m.upstreamSet().Lookup(repo); u != nil {
		return m.syncs.shareOf(u.Folder)
	}
	return newShare() // the upstream has just been removed
}

// fetchAndReplicate runs a Hold request on this node. It downloads the blob unless the mesh has it,
// and stores durable copies at its owners.
func (m *Mirror) hold(ctx context.Context, j *job) error {
	if !m.Held(j.Digest) {
		give, err := take(ctx, m.shareOf(j.Repo).downloads)
		if err != nil {
			return err
		}
		defer give()
		o := j.order
		o.Hold = false
		f := m.fetch(ctx, o)
		select {
		case <-f.done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if f.err != nil {
			return f.err
		}
	}
	return m.blobs.Adopt(ctx, j.Digest)
}

const (
	clearAfter = 2 * time.Second // how long after a client's last read background downloads still yield
	turnPause  = 50 * time.Millisecond
	turnTime   = time.Second // the longest delay of one read; shorter than the mesh's idle timeout
	turnBytes  = 16 << 10    // size of each read while yielding
)

// throttledBody is the body of a blob download. A background download is held to Config.Rate, and
// slows to a trickle while this node downloads for clients from the same upstream.
type turns struct {
	io.ReadCloser
	ctx    context.Context // cancels a delayed read
	job    *job
	client *atomic.Int64 // time of the last read for a client, in Unix nanoseconds
	pace   *rate.Limiter // limits background downloads; nil for no limit
}

// throttle wraps the body of j's download in a throttledBody.
func (m *Mirror) inTurn(ctx context.Context, j *job, body io.ReadCloser) io.ReadCloser {
	return &turns{body, ctx, j, &m.shareOf(j.Repo).client, m.pace}
}

// Read implements io.Reader.
func (t *turns) Read(p []byte) (int, error) {
	if t.job.awaited.Load() {
		n, err := t.ReadCloser.Read(p)
		t.client.Store(time.Now().UnixNano())
		return n, err
	}
	for end := time.Now().Add(turnTime); t.busy() && time.Now().Before(end); {
		select {
		case <-time.After(turnPause):
		case <-t.ctx.Done():
			return 0, context.Cause(t.ctx)
		}
	}
	if t.busy() {
		p = p[:min(len(p), turnBytes)]
	}
	if t.pace == nil {
		return t.ReadCloser.Read(p)
	}
	n, err := t.ReadCloser.Read(p[:min(len(p), t.pace.Burst())])
	if late := t.pace.WaitN(t.ctx, n); err == nil {
		err = late
	}
	return n, err
}

func (t *turns) busy() bool {
	return !t.job.awaited.Load() && time.Since(time.Unix(0, t.client.Load())) < clearAfter
}

// newBackgroundLimiter returns the limiter for background downloads, or nil for no limit. Its burst
// is small, so that no single wait looks like a stalled download.
func newPace(perSecond int64) *rate.Limiter {
	if perSecond <= 0 {
		return nil
	}
	return rate.NewLimiter(rate.Limit(perSecond), int(max(4<<10, min(64<<10, perSecond/8))))
}
