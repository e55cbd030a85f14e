package deltas

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// These headers let any sender resume a delta. With deltaOffsetHeader alone, only the one that has it cached can.
const (
	// deltaPrefixHeader carries a deltaPrefix.
	deltaPrefixHeader = "Flotilla-Delta-Prefix"
	// deltaWaitHeader asks a busy sender to defer the delta instead of sending the blob. The value deltaWaitUrgently
	// also asks it to put the delta before background work.
	deltaWaitHeader   = "Flotilla-Delta-Wait"
	deltaWaitUrgently = "urgent"
	// deltaPreambleHeader marks a response whose body begins with a preamble: keep-alives, and then
	// recStart, recDeferred, or recEnd if encoding failed. A sender may need minutes to find out where the delta resumes, and
	// proxies do not wait that long for a response header.
	deltaPreambleHeader = "Flotilla-Delta-Preamble"
)

// The records that end a preamble. Like keep-alives, they are not a part of the delta.
const (
	recStart    = 0x80 + iota // eight bytes: the offset in the delta at which the body continues
	recDeferred               // empty: the receiver should repeat its request
)

// deltaPrefix identifies the received part of a delta by its content.
type deltaPrefix struct {
	length int64
	sum    [sha256.Size]byte
	// bases is how many of the offered bases, counted from the first, the delta was made from. The
	// header does not name them, because the mirror may withhold some from an upstream.
	bases int
	// blobOffset is how many bytes of the blob the receiver had when the delta began.
	blobOffset int64
}

func (p deltaPrefix) String() string {
	return fmt.Sprintf("%d %x %d %d", p.length, p.sum, p.bases, p.blobOffset)
}

// parseDeltaPrefix parses the output of deltaPrefix.String. It returns the zero value for invalid input.
func parseDeltaPrefix(s string) deltaPrefix {
	fields := strings.SplitN(s, " ", 4)
	if len(fields) != 4 {
		return deltaPrefix{}
	}
	length, lengthErr := strconv.ParseInt(fields[0], 10, 64)
	sum, sumErr := hex.DecodeString(fields[1])
	bases, basesErr := strconv.Atoi(fields[2])
	blobOffset, offsetErr := strconv.ParseInt(fields[3], 10, 64)
	if errors.Join(lengthErr, sumErr, basesErr, offsetErr) != nil || blobOffset < 0 || length <= 0 ||
		len(sum) != sha256.Size || bases < 1 || bases > MaxBases {
		return deltaPrefix{}
	}
	return deltaPrefix{length, [sha256.Size]byte(sum), bases, blobOffset}
}

// setResumeHeaders adds the headers that say how much of the delta the requester has, and whether it
// waits.
func (q Request) setResumeHeaders(h http.Header) {
	if q.resumeAt.offset > 0 {
		h.Set(deltaOffsetHeader, q.resumeAt.String())
	}
	if q.resumePrefix.length > 0 {
		h.Set(deltaPrefixHeader, q.resumePrefix.String())
	}
	switch {
	case q.waitsForDelta && q.isUrgent:
		h.Set(deltaWaitHeader, deltaWaitUrgently)
	case q.waitsForDelta:
		h.Set(deltaWaitHeader, "1")
	}
}

// parseResumeHeaders reads from h how much of the delta the requester already has, and whether the requester
// waits for a delta, and stores both in q.
func (q *Request) parseResumeHeaders(h http.Header) {
	q.resumeAt = parseDeltaOffset(h.Get(deltaOffsetHeader))
	q.resumePrefix = parseDeltaPrefix(h.Get(deltaPrefixHeader))
	q.waitsForDelta = h.Get(deltaWaitHeader) != ""
	q.isUrgent = !q.waitsForDelta || h.Get(deltaWaitHeader) == deltaWaitUrgently
}

// isTooSmallForDelta reports whether too little of a blob of the given size remains to begin a delta.
func (q Request) isTooSmallForDelta(size int64) bool {
	if q.resumePrefix.length > 0 {
		return q.off >= size || size < MinBlobSize
	}
	return size-q.off < max(MinBlobSize, q.minDeltaSize)
}

// locateResumedBases returns the bases of the delta that q resumes, or nil if q resumes none or this
// zone lacks one of them. A new selection could choose other bases, and so give another delta.
func (s *Service) locateResumedBases(ctx context.Context, q Request) []Base {
	n := q.resumePrefix.bases
	if n == 0 || n > len(q.bases) {
		return nil
	}
	if from := s.LocateInZone(ctx, q.bases[:n]); len(from) == n && newBaseList(from).isSubsetOf(q.bases) {
		return from
	}
	return nil
}

// sendResumePreamble waits until m is as long as the receiver's prefix, and tells the receiver where
// the body continues: after the prefix if m begins with it, and else at 0. It returns that offset.
func (s *Service) sendResumePreamble(
	ctx context.Context, out *keepAliveWriter, m *cachedDelta, prefix deltaPrefix, buf []byte,
) (start int64, err error) {
	sum := sha256.New()
	for start < prefix.length {
		n, err := m.spool.readAt(ctx, buf[:min(int64(len(buf)), prefix.length-start)], start, deltaKeepAliveInterval)
		if err == io.EOF {
			if m.wasCancelled.Load() { // to the receiver, a node that stops is like a broken link
				return 0, io.ErrUnexpectedEOF
			}
			if why := s.cache.failureOf(m); why != "" {
				return 0, errors.Join(deltaAbortedError{why}, out.records.writeRecord(recEnd, []byte(why)))
			}
			break
		}
		if err != nil && !errors.Is(err, errNoDataYet) {
			return 0, err
		}
		sum.Write(buf[:n]) // hash.Hash never returns an error
		start += int64(n)
		if err := out.sendIfDue(m.readProgress(), n > 0); err != nil {
			return 0, err
		}
	}
	if start != prefix.length || [sha256.Size]byte(sum.Sum(nil)) != prefix.sum {
		start = 0
	}
	return start, out.records.writeRecord(recStart, binary.BigEndian.AppendUint64(nil, uint64(start)))
}
