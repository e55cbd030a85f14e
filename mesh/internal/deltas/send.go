package deltas

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
	// maxQueuedEncodes limits the deltas that wait to be encoded. A queue is acceptable because
	// encoding is much faster than sending a layer over a slow link.
	maxQueuedEncodes = 16

	// deltaKeepAliveInterval is how often a waiting receiver is told that its delta is still being
	// encoded.
	deltaKeepAliveInterval = time.Second
)

// openDelta returns a delta for q, which the caller must release, and the delta result. It prefers a
// cached delta from any of q.bases, and otherwise starts one from the most similar base. The delta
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
		m, result = s.selectBaseAndStartDelta(ctx, q, size)
	}
	if m == nil {
		return nil, result
	}
	// Wait briefly for the recipe check, so that an unknown encoder is reported before the response
	// starts.
	select {
	case <-m.recipeChecked:
	case <-time.After(peers.ProbeTimeout):
	case <-ctx.Done():
	}
	if why := s.cache.refusalOf(m); why != "" {
		s.cache.release(m)
		return nil, why
	}
	return m, result
}

// selectBaseAndStartDelta starts a delta from the base that is most similar to the blob. Requests
// select one at a time, which bounds memory and lets requests for the same blob share the result. A
// request that waits too long takes the first available base.
func (s *Service) selectBaseAndStartDelta(ctx context.Context, q Request, size int64) (*cachedDelta, string) {
	selectCtx, cancel := context.WithTimeout(ctx, s.self.Timeouts.Answer/3)
	defer cancel()
	bases := s.LocateInZone(ctx, q.bases)
	if len(bases) == 0 {
		return nil, ResultNoBase
	}
	if q.format != deltaFormat1 { // selectBases chooses among them later
		return s.startDelta(ctx, q, size, bases)
	}
	select {
	case s.cache.selectSlot <- struct{}{}:
		defer func() { <-s.cache.selectSlot }()
	case <-selectCtx.Done():
		bases = bases[:1]
	}
	if m, result := s.cache.acquireIfCached(q); result != "" {
		return m, result
	}
	return s.startDelta(ctx, q, size, []Base{s.mostSimilarBase(selectCtx, q.digest, bases)})
}

// startDelta starts encoding the delta from bases to q.digest in the background, unless it is cached.
// The caller must release the delta. If it is nil, the result gives the reason.
func (s *Service) startDelta(ctx context.Context, q Request, size int64, from []Base) (*cachedDelta, string) {
	cache := &s.cache
	if !cache.makeRoom(0) {
		return nil, ResultBusy
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	p := deltaKey{q.digest, newBaseList(from), q.format, q.acceptsTokens}
	if m := cache.entries[p]; m != nil { // a concurrent request has added it
		if why := m.refusal(); why != "" {
			return nil, why
		}
		m.users++
		return m, ResultReused
	}
	if cache.queueLength() > maxQueuedEncodes || cache.closed {
		return nil, ResultBusy
	}
	m := &cachedDelta{deltaKey: p, id: rand.Text(), size: size, recipeChecked: make(chan struct{}), users: 1, lastUsed: time.Now()}
	m.spool = newSpool(func(ctx context.Context, r io.Reader, most int64) (Scratch, error) {
		if !cache.makeRoom(most) {
			return nil, noDeltaError{ResultBusy, errors.New("other deltas take all the space")}
		}
		return s.scratch(ctx, r, most)
	})
	if !s.self.Tasks.Start(ctx, func(ctx context.Context) { s.produceDelta(ctx, m, size, from) }) {
		return nil, ResultBusy
	}
	cache.entries[p] = m
	return m, ResultMade
}

// noDeltaError is an error that carries the delta result to report.
type noDeltaError struct {
	reason string
	err    error
}

func (e noDeltaError) Error() string { return fmt.Sprintf("%s: %v", e.reason, e.err) }
func (e noDeltaError) Unwrap() error { return e.err }

// produceDelta encodes m and records the outcome. It continues when all readers have gone, because a
// reader whose link broke will probably return.
func (s *Service) produceDelta(ctx context.Context, m *cachedDelta, size int64, from []Base) {
	began := time.Now()
	err := s.writeDeltaRecords(ctx, m, size, from)
	failure := ""
	isPartial := false
	if err != nil {
		failure = ResultBroken
		m.wasCancelled.Store(ctx.Err() != nil)
		var declined noDeltaError
		switch {
		case errors.As(err, &declined):
			failure = declined.reason
		case errors.Is(err, recode.ErrUnknown):
			failure = ResultUnknownEncoder
		case errors.Is(err, oci.ErrDiskFull):
			failure = ResultDiskFull
		}
		s.self.Log.Debug("no delta", "digest", m.blob, "base", m.base, "why", failure, "error", err)
		p := recordWriter{w: spoolWriter{ctx, m.spool}}
		if m.spool.length() == 0 || p.writeRecord(recEnd, []byte(failure)) != nil {
			m.lacksEnd.Store(!m.wasCancelled.Load())
		} else if isCausedByLayer(failure) {
			_, hasSavings := m.checkpoints.findLast(m.spool.length(), size/maxExcessDivisor+1)
			isPartial = hasSavings && m.spool.flushToDisk(ctx) == nil
		}
	} else {
		s.self.Log.Debug("made a delta",
			"digest", m.blob, "base", m.base, "bytes", m.spool.length(), "size", size, "took", time.Since(began))
		if err := m.spool.flushToDisk(ctx); err != nil { // current readers can finish, but the delta cannot stay in the cache
			s.self.Log.Debug("a delta is not kept", "digest", m.blob, "base", m.base, "error", err)
			failure = ResultDiskFull
		}
	}
	s.cache.markDone(m, failure, isPartial)
}

// isCausedByLayer reports whether a delta that its sender ends with the given result would end at the same place again.
func isCausedByLayer(result string) bool {
	return result == ResultUnknownEncoder || result == ResultNotWorthIt
}

// writeDeltaRecords identifies the blob's encoder, waits for the encoding slot, selects and
// decompresses the base, and writes the delta to m's spool.
func (s *Service) writeDeltaRecords(ctx context.Context, m *cachedDelta, size int64, from []Base) (err error) {
	ctx = withProgressMeter(ctx, &s.cache.progress)
	file, _, err := s.local.Open(ctx, m.blob)
	if err != nil {
		return err
	}
	defer file.Close()
	blob := struct {
		io.Reader
		io.Seeker
	}{meterProgress(ctx, file), file}
	recipe, err := s.cache.detectRecipeSerially(ctx, m.deltaKey, seekingReaderAt{blob}, size)
	if err != nil {
		return err
	}
	format := m.format.forRecipe(recipe)
	m.hasEncoder.Store(format != deltaFormatTokens)
	out := spoolWriter{ctx, m.spool}
	p := recordWriter{w: out}
	if err := p.writeRecord(recRecipe, []byte(recipe.String())); err != nil {
		return err
	}
	close(m.recipeChecked)

	select {
	case s.cache.encodeSlot <- struct{}{}:
		defer func() { <-s.cache.encodeSlot }()
		m.hasLeftQueue.Store(true)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if _, err := blob.Seek(0, io.SeekStart); err != nil {
		return err
	}
	base, err := s.selectBases(ctx, blob, size, format, from)
	if declined, ok := errors.AsType[noDeltaError](err); ok && declined.reason == ResultNoBase && format == deltaFormatTokens {
		return noDeltaError{ResultUnknownEncoder, err} // the tokens of an earlier version differ if its encoder does
	}
	if err != nil {
		return err
	}
	if twin := s.cache.acquireEquivalentDelta(m, recipe, base); twin != nil {
		defer s.cache.release(twin)
		m.checkpoints.add(twin.checkpoints.list()...)
		return copyRecords(out, &spoolReader{twin.spool, m.spool.length()}) // both begin with the same recipe
	}
	s.cache.computed.Add(1)
	gate := &costGate{to: out, ctx: ctx, scratch: s.scratch, blobSize: size, allowsNoExcess: format == deltaFormatTokens}
	gate.onFrame = func(rebuildable int64) { m.checkpoints.add(deltaCheckpoint{m.spool.length(), rebuildable}) }
	defer gate.discard()
	if m.format != deltaFormat1 {
		if err := (&recordWriter{w: gate}).writeRecord(recBases, base.marshal()); err != nil {
			return err
		}
	}
	baseFile, err := s.decompressBases(ctx, base, format, size, io.Discard)
	if err != nil {
		return err
	}
	defer baseFile.Close()
	if _, err := blob.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return s.encodeDelta(gate, blob, size, recipe, baseFile)
}

// encodeDelta writes the delta from the uncompressed base in baseFile to blob. It maps the file into
// memory, and turns a fault from an unreadable page into an error instead of a crash.
func (s *Service) encodeDelta(to *costGate, blob io.Reader, size int64, recipe recode.Recipe, baseFile Scratch) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			if _, ok := fault.(interface{ Addr() uintptr }); !ok {
				panic(fault)
			}
			err = fmt.Errorf("read the text of the base: %v", fault)
		}
	}()
	mapped, err := baseFile.Map()
	if err != nil {
		return err
	}
	index := s.cache.indexes.Get().(*delta.Index)
	s.cache.progress.during(func() { index.Reset(mapped) })
	err = encodeRecords(to, blob, size, recipe, index)
	index.Reset(nil) // the pooled index must not refer to the mapping after it is closed
	s.cache.indexes.Put(index)
	return err
}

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
	h.Set(newerFormatsHeader, deltaFormatTokens.String())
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
	keepAlives := newKeepAliveWriter(out, q.format, s.writes, s.cache.progress.read)
	start := resp.offset.offset
	var err error
	if resp.hasPreamble {
		start, err = s.sendResumePreamble(r.Context(), keepAlives, m, q.resumePrefix, buf[:])
	}
	if err == nil && q.format != deltaFormat1 && q.minSavings(start) > size/maxExcessDivisor {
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
			err = keepAlives.send(!m.hasLeftQueue.Load())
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
