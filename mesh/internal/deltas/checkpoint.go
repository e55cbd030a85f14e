package deltas

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync"
)

// deltaCheckpoint says that the first length bytes of a delta, which end at a record boundary, yield the
// first rebuildable bytes of its blob.
type deltaCheckpoint struct{ length, rebuildable int64 }

// checkpointSize is the size of a deltaCheckpoint in a feed or a file.
const checkpointSize = 16

func (c deltaCheckpoint) appendTo(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(c.length))
	return binary.BigEndian.AppendUint64(b, uint64(c.rebuildable))
}

// parseCheckpoints returns the whole checkpoints in b.
func parseCheckpoints(b []byte) (checkpoints []deltaCheckpoint) {
	for ; len(b) >= checkpointSize; b = b[checkpointSize:] {
		checkpoints = append(checkpoints, deltaCheckpoint{int64(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[8:]))})
	}
	return checkpoints
}

// checkpointLog holds the checkpoints of a delta in order, one for each frame. It is safe for concurrent use.
type checkpointLog struct {
	mu          sync.Mutex
	checkpoints []deltaCheckpoint // append-only
}

// add appends those checkpoints that lie beyond the last. A source that takes over a delta repeats the others.
func (l *checkpointLog) add(checkpoints ...deltaCheckpoint) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range checkpoints {
		if n := len(l.checkpoints); n == 0 || c.length > l.checkpoints[n-1].length {
			l.checkpoints = append(l.checkpoints, c)
		}
	}
}

// list returns the checkpoints so far. The caller must not change them.
func (l *checkpointLog) list() []deltaCheckpoint {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkpoints
}

// findLast returns the last checkpoint within length that saves at least minSavings bytes.
func (l *checkpointLog) findLast(length, minSavings int64) (c deltaCheckpoint, isFound bool) {
	for _, c := range slices.Backward(l.list()) {
		if c.length <= length && c.rebuildable-c.length >= minSavings {
			return c, true
		}
	}
	return deltaCheckpoint{}, false
}

// minSavings returns what a delta must have saved wherever it is aborted, if the response to q begins at the
// delta's byte start. The response may not cost more than the bytes that the receiver lacks, and all responses
// together not more than the bytes that it lacked when the delta began.
func (q Request) minSavings(start int64) int64 {
	return max(q.off-start, min(q.off, q.resumePrefix.blobOffset))
}

// findRecordBoundary returns the first record boundary of the delta in s at or after offset.
func findRecordBoundary(s *spool, offset int64) (boundary int64, err error) {
	for boundary < offset {
		var header [recordHeaderSize]byte
		if _, err := io.ReadFull(&spoolReader{s, boundary}, header[:]); err != nil {
			return 0, unexpectedIfEOF(err)
		}
		boundary += recordHeaderSize + int64(decodePayloadLen(header[:]))
	}
	return boundary, nil
}

// sendAffordablePrefix sends the delta m from its byte start to a receiver that already has the blob's first
// q.off bytes, on which the costGate counts as savings. While m grows, it sends up to each checkpoint that pays
// off without them. It returns nil once m is complete and its rest is shorter than the rest of the blob. If m
// is longer or has failed, the delta in the response is aborted and the result is io.EOF.
func (c *deltaCache) sendAffordablePrefix(
	ctx context.Context, keepAlives *keepAliveWriter, q Request, m *cachedDelta, size, start int64,
) (sent int64, err error) {
	// Keep-alives and an abort can only follow a whole record.
	target := deltaCheckpoint{rebuildable: q.off}
	if target.length, err = findRecordBoundary(m.spool, start); err != nil {
		return 0, err
	}
	var failure string
	for err != io.EOF {
		length := m.spool.length()
		if last, isFound := m.checkpoints.findLast(length, q.minSavings(start)); isFound && last.length >= target.length {
			target = last
		}
		n, copyErr := io.CopyN(keepAlives.records.w, &spoolReader{m.spool, start + sent}, target.length-start-sent)
		sent += n
		if copyErr != nil {
			return sent, unexpectedIfEOF(copyErr)
		}
		if length-target.length > size-target.rebuildable {
			failure = ResultNotWorthIt
			break
		}
		_, err = m.spool.readAt(ctx, make([]byte, 1), length, deltaKeepAliveInterval)
		if err != nil && err != io.EOF && !errors.Is(err, errNoDataYet) {
			return sent, err
		}
		if err := keepAlives.sendIfDue(m.readProgress(), false); err != nil {
			return sent, err
		}
	}
	if m.wasCancelled.Load() { // this node stops, and another one may have the delta
		return sent, io.EOF
	}
	failure = cmp.Or(failure, c.failureOf(m))
	if failure == "" {
		return sent, nil
	}
	return sent, cmp.Or(keepAlives.records.writeRecord(recEnd, []byte(failure)), io.EOF)
}
