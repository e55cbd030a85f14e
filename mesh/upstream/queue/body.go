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

// Download describes a response that is being read.
type Download struct {
	Body      io.ReadCloser
	Remaining int64 // bytes
	// Priority is asked before each read, because a client may join the download. It must not block.
	Priority func() Priority
	// LimitBuffer is told how many unread bytes the connection should hold at most, or 0 for no limit.
	LimitBuffer func(bytes int)
}

// body is a download that takes part in the sharing of the link.
type body struct {
	Download                 // the share's lock guards Remaining
	ctx      context.Context // ends a read that waits
	share    *share
}

// Share returns the body of d as one that shares the link with the queue's other downloads.
func (q *Queue) Share(ctx context.Context, d Download) io.ReadCloser {
	b := &body{Download: d, ctx: ctx, share: &q.share}
	q.share.add(b)
	return b
}

// Read implements io.Reader.
func (b *body) Read(p []byte) (int, error) {
	allowed, err := b.awaitAllowance(len(p))
	if err != nil {
		return 0, err
	}

	n, err := b.Body.Read(p[:allowed])
	b.share.count(b, n)
	return n, err
}

func (b *body) awaitAllowance(wanted int) (int, error) {
	for waited := time.Duration(0); waited < maxReadDelay; waited += creditPollInterval {
		allowed, maxBuffered := b.share.allowance(b.Priority(), wanted)
		b.LimitBuffer(maxBuffered)
		if allowed > 0 || wanted == 0 {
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
	return b.Body.Close()
}
