package queue

import (
	"context"
	"io"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	creditPollInterval = 20 * time.Millisecond
	// maxReadDelay is the longest wait of one read. Its reader would take a longer one for a stalled link.
	maxReadDelay = time.Second

	// The sizes of a read of a download that yields, in bytes.
	minYieldingRead = 2 << 10
	maxYieldingRead = 64 << 10
)

// body is a download that takes part in the sharing of the link.
type body struct {
	io.ReadCloser
	ctx       context.Context // ends a read that waits
	share     *share
	priority  func() Priority
	remaining int64 // bytes; guarded by the share's lock
}

// Share returns a download of size bytes as one that shares the link with the queue's others. priority is asked before
// each read, because a client may join the download, and must not block.
func (q *Queue) Share(ctx context.Context, download io.ReadCloser, size int64, priority func() Priority) io.ReadCloser {
	b := &body{ReadCloser: download, ctx: ctx, share: &q.share, priority: priority, remaining: size}
	q.share.add(b)
	return b
}

// Read implements io.Reader.
func (b *body) Read(p []byte) (int, error) {
	allowed, err := b.awaitAllowance(len(p))
	if err != nil {
		return 0, err
	}

	n, err := b.ReadCloser.Read(p[:allowed])
	b.share.count(b, n)
	return n, err
}

func (b *body) awaitAllowance(wanted int) (int, error) {
	for waited := time.Duration(0); waited < maxReadDelay; waited += creditPollInterval {
		if allowed := b.share.allowance(b.priority(), wanted); allowed > 0 || wanted == 0 {
			return allowed, nil
		}
		if !backoff.Sleep(b.ctx, creditPollInterval) {
			return 0, context.Cause(b.ctx)
		}
	}
	return min(wanted, minYieldingRead), nil
}

// Close implements io.Closer.
func (b *body) Close() error {
	b.share.remove(b)
	return b.ReadCloser.Close()
}
