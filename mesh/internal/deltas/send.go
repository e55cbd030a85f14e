package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// deltaKeepAliveInterval is how often a waiting receiver is told that its delta is still being
	// encoded.
	deltaKeepAliveInterval = time.Second
)

// openDelta returns a delta for q, which the caller must release, and the delta result. It prefers a
// cached delta from q.bases, and otherwise starts one. The delta
// may still be growing. If it is nil, the result gives the reason.
func (s *Service) openDelta(ctx context.Context, q Request, size int64) (m *cachedDelta, result string) {
	if q.isTooSmallForDelta(size) {
		return nil, ResultTooSmall
	}
	if !s.local.Has(q.digest) { // this node is still downloading the blob
		return nil, ResultBusy
	}
	if q = s.dropUselessEmptyBase(ctx, q, size); !q.OffersBases() {
		return nil, ResultNoBase
	}
	if from := s.locateResumedBases(ctx, q); from != nil {
		m, result = s.startDelta(ctx, q, size, from)
	} else if m, result = s.cache.acquireIfCached(q); m == nil && result == "" {
		m, result = s.locateBasesAndStartDelta(ctx, q, size)
	}
	if m == nil {
		return nil, result
	}
	s.verifyStoredIfDue(ctx, m)
	m.awaitLookup(ctx)
	if why := s.cache.refusalOf(m); why != "" {
		s.cache.release(m)
		return nil, why
	}
	return m, m.correctResult(result)
}

// locateBasesAndStartDelta starts a delta from the offered bases that this zone holds.
// selectBases chooses among them later.
func (s *Service) locateBasesAndStartDelta(ctx context.Context, q Request, size int64) (*cachedDelta, string) {
	bases := s.LocateInZone(ctx, q.bases)
	if len(bases) == 0 {
		return nil, ResultNoBase
	}
	return s.startDelta(ctx, q, size, bases)
}

// startDelta starts encoding the delta from bases to q.digest in the background, unless it is cached.
// The caller must release the delta. If it is nil, the result gives the reason.
func (s *Service) startDelta(ctx context.Context, q Request, size int64, from []Base) (*cachedDelta, string) {
	cache := &s.cache
	if !cache.makeRoom() {
		return nil, ResultBusy
	}
	p := &producer{Service: s, from: from}
	if !q.isForwarded {
		p.encoders, _ = s.listEncoders(q.digest)
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	key := deltaKey{q.digest, newBaseList(from), q.format, q.acceptsTokens}
	if m := cache.entries[key]; m != nil && cache.touch(m) {
		if why := m.refusal(); why != "" {
			return nil, why
		}
		cache.addUser(m, q.isUrgent)
		return m, ResultReused
	}
	if cache.isQueueFull(q, size) || cache.closed {
		return nil, ResultBusy
	}
	p.m = newCachedDelta(key, size, s.scratch)
	p.m.id = cache.nameEncoding(key)
	cache.addUser(p.m, q.isUrgent)
	if !s.self.Tasks.Start(ctx, p.run) {
		return nil, ResultBusy
	}
	cache.entries[key] = p.m
	return p.m, ResultMade
}

// noDeltaError is an error that carries the delta result to report.
type noDeltaError struct {
	reason string
	err    error
}

func (e noDeltaError) Error() string { return fmt.Sprintf("%s: %v", e.reason, e.err) }
func (e noDeltaError) Unwrap() error { return e.err }

// seekingReaderAt adapts an io.ReadSeeker to io.ReaderAt. It is not safe for concurrent use.
type seekingReaderAt struct{ io.ReadSeeker }

// ReadAt implements io.ReaderAt.
func (r seekingReaderAt) ReadAt(p []byte, off int64) (int, error) {
	if _, err := r.Seek(off, io.SeekStart); err != nil {
		return 0, err
	}
	n, err := io.ReadFull(r, p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return n, err
}

// spoolWriter adapts a spool to io.Writer. Writes fail once ctx has ended.
type spoolWriter struct {
	ctx context.Context
	to  *spool
}

func (w spoolWriter) Write(p []byte) (int, error) {
	if err := context.Cause(w.ctx); err != nil {
		return 0, err
	}
	if err := w.to.write(w.ctx, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeDeltaHeader sends the header of a response whose body is a delta for the blob of the given size.
func writeDeltaHeader(w http.ResponseWriter, resp Response, size int64) {
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("IM", resp.format.String())
	h.Set(formatsHeader, deltaFormatTokens.String())
	h.Set("Delta-Base", string(resp.base))
	h.Set(oci.SizeHeader, strconv.FormatInt(size, 10))
	h.Set(deltaResultHeader, resp.Result)
	h.Set(deltaOffsetHeader, resp.offset.String())
	if resp.hasPreamble {
		h.Set(deltaPreambleHeader, "1")
	}
	w.WriteHeader(http.StatusIMUsed)
	_ = http.NewResponseController(w).Flush()
}

// sendDelta responds to q with the delta m, and follows it while it grows. It writes the headers to
// w and the body to out, and returns the number of delta bytes sent.
func (s *Service) sendDelta(
	w http.ResponseWriter, r *http.Request, out io.Writer, q Request, m *cachedDelta, result string, size int64,
) (sent int64) {
	resp := Response{base: m.base, format: m.format, Result: result, offset: deltaOffset{id: m.id}, hasPreamble: q.resumePrefix.length > 0}
	if !resp.hasPreamble && q.resumeAt.id == m.id && q.resumeAt.offset <= m.spool.length() {
		resp.offset = q.resumeAt
	}
	writeDeltaHeader(w, resp, size)
	buf := s.buffers.Get().(*[peers.CopyBufferSize]byte)
	defer s.buffers.Put(buf)
	keepAlives := newKeepAliveWriter(out, s.writes, s.cache.readProgress)
	start := resp.offset.offset
	var err error
	if resp.hasPreamble {
		start, err = s.sendResumePreamble(r.Context(), keepAlives, m, q.resumePrefix, buf[:])
	}
	if err == nil && q.minSavings(start) > size/maxExcessDivisor {
		sent, err = s.cache.sendAffordablePrefix(r.Context(), keepAlives, q, m, size, start)
	}
	keepAliveDelay := deltaKeepAliveInterval
	if s.writes.readStatus() != 0 { // the receiver need not wait to learn of a stall that is known
		keepAliveDelay = 0
	}
	for err == nil {
		var n int
		n, err = m.spool.readAt(r.Context(), buf[:], start+sent, keepAliveDelay)
		switch {
		case errors.Is(err, errNoDataYet): // the spool ends at a record boundary, so a keep-alive can be inserted
			err = keepAlives.send(m.readProgress())
			keepAliveDelay = deltaKeepAliveInterval
		case err == nil:
			n, err = out.Write(buf[:n])
			sent += int64(n)
		case err == io.EOF && m.lacksEnd.Load(): // a receiver would take the silence for a broken link, and ask again
			err = cmp.Or(keepAlives.records.writeRecord(recEnd, []byte(s.cache.failureOf(m))), io.EOF)
		}
	}
	if err != io.EOF {
		s.self.Log.Debug("a peer did not get all of a delta",
			"digest", m.blob, "sent", start+sent, "error", err, "request", oci.RequestID(r.Context()))
	}
	return sent
}
