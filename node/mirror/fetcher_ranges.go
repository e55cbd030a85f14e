package mirror

import (
	"context"
	"errors"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// FetchRange opens a part of a blob that this node is downloading, for a client that waits for it.
func (m *Mirror) FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	return m.fetchRange(ctx, d, oci.ByteRange{Start: off, End: end}, true)
}

// FetchRangeInBackground is like FetchRange, within the limits for what no client waits for.
func (m *Mirror) FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	return m.fetchRange(ctx, d, oci.ByteRange{Start: off, End: end}, false)
}

func (m *Mirror) fetchRange(ctx context.Context, d digest.Digest, r oci.ByteRange, isAwaited bool) (io.ReadCloser, error) {
	j := m.findSourceJob(d)
	if j == nil {
		return nil, errNotFetcher
	}
	o, err := m.clientForJob(j, isAwaited)
	if err != nil {
		return nil, err
	}
	ctx, window := outbound.WithWindow(ctx)
	body, err := o.storage.Range(upstream.WithRateLimitRetries(ctx, rateLimitWindow), j.Name, d, r.Start, r.End)
	if err != nil {
		return nil, err
	}
	stats := m.statsFor(o.u.Host)
	cause := j.statsCause()
	if isAwaited {
		cause = CausePull
	}
	if !j.bodyStarted.Swap(true) {
		// The download keeps these bytes, so its stream will not begin at 0. Any other is counted with its stream.
		stats.countReceived(cause, 0, r.Start == 0 && (j.Partial || isAwaited))
	}

	download := queue.Download{Body: &countingBody{o.countPinnedBody(j, body), stats, cause}, Remaining: r.End - r.Start, LimitBuffer: window.Limit}
	return o.limitBody(ctx, j, download, func() bool { return isAwaited }), nil
}

// fetchAgain has d fetched once more in the background, for a download that has lost its source although the fetch
// has succeeded: the fetcher has died or evicted its copy.
func (m *Mirror) fetchAgain(ctx context.Context, d digest.Digest) {
	req, ok := m.lastFetches.Get(d)
	if !ok || len(m.requestedFetches.list(d)) > 0 {
		return
	}
	m.lastFetches.Remove(d)
	req.Partial = true
	if u, _, err := m.upstreamFor(req.Repo); err == nil && u.IsOnline() {
		m.background.Start(ctx, func(ctx context.Context) { _, _ = m.requestFetch(ctx, u, req, oci.Read{}) }) // Fetch reports a failure
	}
}

// isAbandoned reports whether a download has ended only because no client waited for it.
func isAbandoned(err error) bool { return errors.Is(err, oci.ErrOverdue) }
