package mirror

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// holdAnywhere has one node see to it that the owners of a blob hold it, as after a push,
// and fetch it from the upstream where the mesh lacks it. Where that node goes, another
// one goes on.
func (m *Mirror) holdAnywhere(ctx context.Context, u *upstreamConfig, o order) error {
	// LinkBlob checks this too, but only after the copies are made.
	if err := m.authorizeBlob(ctx, u, o, true); err != nil {
		return err
	}
	_, err := m.fetchOnAnyNode(ctx, u, o, newSteps())
	return err
}

// shareOf returns what the syncs from the upstream of a repository share here.
func (m *Mirror) shareOf(repo string) *share {
	if u := m.upstreamSet().Lookup(repo); u != nil {
		return m.syncs.shareOf(u.Folder)
	}
	return newShare() // it was removed just now
}

// hold does at one node what holdAnywhere is for.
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
	clearAfter = 2 * time.Second // without bytes for clients, until an upstream counts as free
	turnPause  = 50 * time.Millisecond
	turnTime   = time.Second // how long one read waits: less than what counts as silence
	turnBytes  = 16 << 10    // that come in between
)

// turns is the body of a blob from outside. While clients wait for other blobs of the
// same upstream at this node, one that nobody waits for comes slowly.
type turns struct {
	io.ReadCloser
	ctx    context.Context // ends the wait
	job    *job
	client *atomic.Int64 // when bytes last came for a client, in nanoseconds
	pace   *rate.Limiter // of what no client waits for; nil: none
}

// inTurn wraps the body of the blob that j fetches.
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

// newPace is the limit of what comes from outside for no client, in bytes a second. Its
// burst is so small that nobody takes the wait behind it for silence.
func newPace(perSecond int64) *rate.Limiter {
	if perSecond <= 0 {
		return nil
	}
	return rate.NewLimiter(rate.Limit(perSecond), int(max(4<<10, min(64<<10, perSecond/8))))
}
