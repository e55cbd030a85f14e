package mesh

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
)

// deltaCheckpoint says that the first length bytes of a delta, which end at a record boundary, yield the
// first rebuildable bytes of its blob.
type deltaCheckpoint struct{ length, rebuildable int64 }

// checkpointLog holds the checkpoints of a delta in order, one for each frame. It is safe for concurrent use.
type checkpointLog struct {
	mu          sync.Mutex
	checkpoints []deltaCheckpoint // append-only
}

func (l *checkpointLog) add(checkpoints ...deltaCheckpoint) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.checkpoints = append(l.checkpoints, checkpoints...)
}

// list returns the checkpoints so far. The caller must not change them.
func (l *checkpointLog) list() []deltaCheckpoint {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkpoints
}

// lastAffordable returns the last checkpoint within length that pays off for a receiver that got the blob's
// first blobOffset bytes without the delta. The empty prefix always does.
func (l *checkpointLog) lastAffordable(length, blobOffset int64) deltaCheckpoint {
	for _, c := range slices.Backward(l.list()) {
		if c.length <= min(length, c.rebuildable-blobOffset) {
			return c
		}
	}
	return deltaCheckpoint{rebuildable: blobOffset}
}

// sendAffordablePrefix sends the delta m from its byte start to a receiver that got the blob's first blobOffset
// bytes without it, on which the costGate counts as savings. While m grows, it sends up to each checkpoint
// that pays off without them. It returns nil once m is complete and its rest is shorter than the rest of the
// blob. If m is longer or has failed, the delta in the response is aborted and the result is io.EOF.
func (c *deltaCache) sendAffordablePrefix(ctx context.Context, keepAlives *keepAliveWriter, m *cachedDelta, size, blobOffset, start int64) (sent int64, err error) {
	var failure string
	for err != io.EOF {
		length := m.spool.length()
		checkpoint := m.checkpoints.lastAffordable(length, blobOffset)
		end := checkpoint.length
		if end < start {
			end = length // the interrupted response was on its way to a later checkpoint, or to the end
		}
		n, copyErr := io.CopyN(keepAlives.records.w, &spoolReader{m.spool, start + sent}, max(0, end-start-sent))
		if sent += n; copyErr != nil {
			return sent, unexpectedIfEOF(copyErr)
		}
		if length-end > size-checkpoint.rebuildable {
			failure = deltaNotWorthIt
			break
		}
		_, err = m.spool.readAt(ctx, make([]byte, 1), length, deltaKeepAliveInterval)
		if err != nil && err != io.EOF && !errors.Is(err, errNoDataYet) {
			return sent, err
		}
		if err := keepAlives.sendIfDue(!m.hasLeftQueue.Load(), false); err != nil {
			return sent, err
		}
	}
	if m.wasCancelled.Load() { // this node stops, and another one may have the delta
		return sent, io.EOF
	}
	if failure = cmp.Or(failure, c.failureOf(m)); failure == "" {
		return sent, nil
	}
	return sent, cmp.Or(keepAlives.records.writeRecord(recEnd, []byte(failure)), io.EOF)
}
