package mesh

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// Words for how a layer crossed a link, or why it crossed whole.
const (
	deltaMade           = "made"
	deltaReused         = "reused"          // it had been made for another node
	deltaFastLink       = "fast"            // the link is
	deltaProbing        = "trial"           // that is not known yet
	deltaTooSmall       = "small"           // the layer is
	deltaNoBase         = "no_base"         // no earlier version is in both zones
	deltaUnknownEncoder = "unknown_encoder" // the layer could not be made again
	deltaBusy           = "busy"
	deltaNotWorthIt     = "not_worth_it" // the delta is not much shorter
	deltaBroken         = "broken"
	deltaDiskFull       = "disk_full"
	deltaUnsupported    = "unsupported" // by either node
)

const (
	// minDeltaBlobSize is how long a layer is for which a delta is made.
	minDeltaBlobSize = 256 << 10
	// maxDeltaCacheBytes bounds the files of all deltas, and maxPairs their number and that of
	// the pairs which are remembered to give none.
	maxDeltaCacheBytes   = 1 << 30
	maxDeltaCacheEntries = 1024
	// deltaCacheTTL is how long a delta stays that nobody asks for, and how long it is
	// remembered that there is none.
	deltaCacheTTL = time.Hour
	// maxQueuedEncodes is how many deltas may wait to be made. Making one is quick beside sending
	// a layer over a link for which deltas are asked.
	maxQueuedEncodes = 16

	// deltaKeepAliveInterval is how often a receiver hears that a delta is being made.
	deltaKeepAliveInterval = time.Second
)

// deltaResultHeader is the header of an answer that says how the delta came about, or why there is
// none; oci.SizeHeader has the size of the blob that it makes. The others are of RFC 3229.
const deltaResultHeader = "Flotilla-Delta"

const (
	// deltaMinSizeHeader is the header by which a receiver says for which blobs it takes a delta.
	deltaMinSizeHeader = "Flotilla-Least"
	// deltaOffsetHeader is the header by which both sides say where the body begins, see mark.
	deltaOffsetHeader = "Flotilla-Delta-Mark"
)

// deltaOffset is a place in a delta: that which this node has made, since another one may have
// made other bytes of the same layers.
type deltaOffset struct {
	id     string
	offset int64
}

func (m deltaOffset) String() string { return fmt.Sprint(m.id, " ", m.offset) }

// parseDeltaOffset reads what String wrote; the zero value where there is none.
func parseDeltaOffset(s string) (m deltaOffset) {
	id, at, _ := strings.Cut(s, " ")
	n, err := strconv.ParseInt(at, 10, 64)
	if err != nil || n < 0 || len(id) > 64 {
		return deltaOffset{}
	}
	return deltaOffset{id, n}
}

// setDeltaHeaders says on a request which deltas will do.
func (q blobRequest) setDeltaHeaders(h http.Header) {
	if len(q.bases) == 0 {
		return
	}
	h.Set("A-IM", deltaEncoding)
	h.Set(deltaMinSizeHeader, strconv.FormatInt(q.minDeltaSize, 10))
	if q.resumeAt.offset > 0 {
		h.Set(deltaOffsetHeader, q.resumeAt.String())
	}
	for _, d := range q.bases {
		h.Add("If-None-Match", strconv.Quote(d.String()))
	}
}

// parseDeltaRequest reads what askDelta wrote. Other manners than this one are of nodes that
// know more.
func parseDeltaRequest(r *http.Request) (bases []digest.Digest, minSize int64, err error) {
	if r.Method != http.MethodGet || r.Header.Get("A-IM") != deltaEncoding {
		return nil, 0, nil
	}
	for _, s := range r.Header.Values("If-None-Match") {
		d, err := oci.ParseDigest(strings.Trim(s, `"`))
		if err != nil {
			return nil, 0, err
		}
		if bases = append(bases, d); len(bases) > maxBases {
			return nil, 0, oci.ErrUnsupported.Because("more than %d bases of a delta", maxBases)
		}
	}
	minSize, err = strconv.ParseInt(r.Header.Get(deltaMinSizeHeader), 10, 64)
	if err != nil {
		return nil, 0, oci.ErrUnsupported.Because("deltas of %.40q bytes", r.Header.Get(deltaMinSizeHeader))
	}
	return bases, minSize, nil
}

// parseDeltaResponse reads the headers of an answer with a delta to one of the bases asked for, or
// with the blob itself.
func parseDeltaResponse(h http.Header, isDelta bool, bases []digest.Digest) (deltaResponse, error) {
	result := h.Get(deltaResultHeader)
	if result == "" {
		result = deltaUnsupported
	}
	resp := deltaResponse{result: sanitizeDeltaResult(result)}
	if !isDelta {
		return resp, nil
	}
	resp.offset = parseDeltaOffset(h.Get(deltaOffsetHeader))
	resp.base = digest.Digest(strings.Trim(h.Get("Delta-Base"), `"`))
	if h.Get("IM") != deltaEncoding || !slices.Contains(bases, resp.base) {
		return deltaResponse{}, fmt.Errorf("the answer is a delta %.40q from %.80q", h.Get("IM"), resp.base)
	}
	return resp, nil
}

// deltaCache are those that this node makes or has made for other zones, one for each pair of
// blobs. Each is made once, however many nodes ask, and they follow it while it grows.
type deltaCache struct {
	selectSlot chan struct{} // a token for each whose base is being chosen
	encodeSlot chan struct{} // a token for each that is being made
	indexes    sync.Pool     // of *delta.Index, which take much memory

	mu      sync.Mutex
	entries map[deltaKey]*cachedDelta
	closed  bool
}

type deltaKey struct{ blob, base digest.Digest }

// cachedDelta is a delta, or the knowledge that there is none.
type cachedDelta struct {
	deltaKey
	id            string
	spool         *spool
	recipeChecked chan struct{} // closed once it is known whether the blob can be made again

	// deltas.mu guards the rest.
	failure  string // there is none, or no more of it
	done     bool
	users    int
	lastUsed time.Time
}

func newDeltaCache() deltaCache {
	return deltaCache{
		selectSlot: make(chan struct{}, 1), encodeSlot: make(chan struct{}, 1), entries: map[deltaKey]*cachedDelta{},
		indexes: sync.Pool{New: func() any { return new(delta.Index) }},
	}
}

// openDelta returns the delta to a blob from the first of the bases for which there is one,
// else from the closest. It may still be made; the caller releases it. Where there is none, how
// says why.
func (b *Blobs) openDelta(ctx context.Context, q blobRequest, size int64) (m *cachedDelta, result string) {
	if size-q.off < max(minDeltaBlobSize, q.minDeltaSize) {
		return nil, deltaTooSmall
	}
	if !b.local.Has(q.digest) { // it comes here itself
		return nil, deltaBusy
	}
	m, result = b.deltas.acquire(q.digest, q.bases)
	if m == nil && result == "" {
		m, result = b.selectBaseAndStartDelta(ctx, q, size)
	}
	if m == nil {
		return nil, result
	}
	// That a blob cannot be made again is known soon.
	select {
	case <-m.recipeChecked:
	case <-time.After(probeTimeout):
	case <-ctx.Done():
	}
	if why := b.deltas.failureOf(m); why != "" {
		b.deltas.release(m)
		return nil, why
	}
	return m, result
}

// selectBaseAndStartDelta begins the delta from the closest of the bases. Requests choose in turn, which
// bounds their memory, and those for one blob then share the choice. A request that has waited
// too long takes the likeliest base.
func (b *Blobs) selectBaseAndStartDelta(ctx context.Context, q blobRequest, size int64) (*cachedDelta, string) {
	selectCtx, cancel := context.WithTimeout(ctx, b.timeouts.Answer/3)
	defer cancel()
	bases := b.locateInZone(ctx, q.bases)
	if len(bases) == 0 {
		return nil, deltaNoBase
	}
	select {
	case b.deltas.selectSlot <- struct{}{}:
		defer func() { <-b.deltas.selectSlot }()
	case <-selectCtx.Done():
		bases = bases[:1]
	}
	if m, result := b.deltas.acquire(q.digest, q.bases); result != "" {
		return m, result
	}
	return b.startDelta(ctx, q.digest, size, b.mostSimilarBase(selectCtx, q.digest, bases))
}

// acquire returns a delta that exists, for the caller to release, or why there is none; or
// neither where that is not known.
func (s *deltaCache) acquire(blob digest.Digest, bases []digest.Digest) (*cachedDelta, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeExpired(time.Now())
	refused := ""
	for _, d := range bases {
		m := s.entries[deltaKey{blob, d}]
		switch {
		case m == nil:
		case m.failure == "":
			m.users++
			m.lastUsed = time.Now()
			return m, deltaReused
		case refused == "" && m.failure != deltaNotWorthIt: // another base may be worth it
			refused = m.failure
		}
	}
	return nil, refused
}

// removeExpired forgets what is old; s.mu is held.
func (s *deltaCache) removeExpired(now time.Time) {
	for _, m := range s.entries {
		if m.done && m.users == 0 && now.Sub(m.lastUsed) >= deltaCacheTTL {
			s.remove(m)
		}
	}
}

// remove forgets what nobody uses; s.mu is held.
func (s *deltaCache) remove(m *cachedDelta) {
	delete(s.entries, m.deltaKey)
	m.spool.close()
}

// freeIfUseless gives the space of m back once that is of no use to anybody; s.mu is held.
func (s *deltaCache) freeIfUseless(m *cachedDelta) {
	if m.done && m.users == 0 && (m.failure != "" || s.entries[m.deltaKey] != m) {
		m.spool.close()
	}
}

// makeRoom drops deltas, those first that were not used for longest, until so many bytes
// more fit. It reports false where those in use take all the space.
func (s *deltaCache) makeRoom(n int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		var sum int64
		var oldest *cachedDelta
		for _, m := range s.entries {
			sum += m.spool.length()
			if m.done && m.users == 0 && (oldest == nil || m.lastUsed.Before(oldest.lastUsed)) {
				oldest = m
			}
		}
		if sum+n <= maxDeltaCacheBytes && len(s.entries) <= maxDeltaCacheEntries {
			return true
		}
		if oldest == nil {
			return false
		}
		s.remove(oldest)
	}
}

// release gives back what find returned.
func (s *deltaCache) release(m *cachedDelta) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.users--
	m.lastUsed = time.Now()
	s.freeIfUseless(m)
}

func (s *deltaCache) failureOf(m *cachedDelta) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return m.failure
}

// close drops all, once nothing is being made any more.
func (s *deltaCache) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, m := range s.entries {
		m.spool.close()
	}
}

// startDelta has a delta made, which the caller releases.
func (b *Blobs) startDelta(ctx context.Context, d digest.Digest, size int64, from deltaBase) (*cachedDelta, string) {
	s := &b.deltas
	if !s.makeRoom(0) {
		return nil, deltaBusy
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := deltaKey{d, from.digest}
	if m := s.entries[p]; m != nil { // another asked meanwhile
		if m.failure != "" {
			return nil, m.failure
		}
		m.users++
		return m, deltaReused
	}
	queue := 0
	for _, m := range s.entries {
		if !m.done {
			queue++
		}
	}
	if queue > maxQueuedEncodes || s.closed {
		return nil, deltaBusy
	}
	m := &cachedDelta{deltaKey: p, id: rand.Text(), recipeChecked: make(chan struct{}), users: 1, lastUsed: time.Now()}
	m.spool = newSpool(func(ctx context.Context, r io.Reader, most int64) (Scratch, error) {
		if !s.makeRoom(most) {
			return nil, noDeltaError{deltaBusy, errors.New("other deltas take all the space")}
		}
		return b.scratch(ctx, r, most)
	})
	if !b.tasks.start(ctx, func(ctx context.Context) { b.produceDelta(ctx, m, size, from) }) {
		return nil, deltaBusy
	}
	s.entries[p] = m
	return m, deltaMade
}

// noDeltaError is an error that says in one word why there is no delta.
type noDeltaError struct {
	reason string
	err    error
}

func (d noDeltaError) Error() string { return fmt.Sprintf("%s: %v", d.reason, d.err) }
func (d noDeltaError) Unwrap() error { return d.err }

// produceDelta is the goroutine that makes m. It goes on where nobody follows any more: the
// next to ask may be the one whose link broke.
func (b *Blobs) produceDelta(ctx context.Context, m *cachedDelta, size int64, from deltaBase) {
	began := time.Now()
	err := b.writeDeltaRecords(ctx, m, size, from)
	failure := ""
	if err != nil {
		failure = deltaBroken
		var declined noDeltaError
		switch {
		case errors.As(err, &declined):
			failure = declined.reason
		case errors.Is(err, oci.ErrDiskFull):
			failure = deltaDiskFull
		}
		b.log.Debug("no delta", "digest", m.blob, "base", m.base, "why", failure, "error", err)
		p := recordWriter{w: spoolWriter{ctx, m.spool}}
		if m.spool.length() > 0 {
			_ = p.writeRecord(recEnd, []byte(failure)) // else the end tells enough
		}
	} else {
		b.log.Debug("made a delta", "digest", m.blob, "base", m.base, "bytes", m.spool.length(), "size", size, "took", time.Since(began))
		if err := m.spool.flushToDisk(ctx); err != nil { // who follows it has all, but it cannot stay
			b.log.Debug("a delta is not kept", "digest", m.blob, "base", m.base, "error", err)
			failure = deltaDiskFull
		}
	}
	b.deltas.markDone(m, failure)
}

// markDone notes how m ended. What may be otherwise soon is not remembered.
func (s *deltaCache) markDone(m *cachedDelta, failure string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.failure, m.done, m.lastUsed = failure, true, time.Now()
	m.spool.markEnded()
	select {
	case <-m.recipeChecked:
	default:
		close(m.recipeChecked)
	}
	if failure != "" && failure != deltaUnknownEncoder && failure != deltaNotWorthIt {
		delete(s.entries, m.deltaKey)
	}
	s.freeIfUseless(m)
}

// writeDeltaRecords writes m's records.
func (b *Blobs) writeDeltaRecords(ctx context.Context, m *cachedDelta, size int64, from deltaBase) (err error) {
	blob, _, err := b.local.Open(ctx, m.blob)
	if err != nil {
		return err
	}
	defer blob.Close()
	recipe, err := recode.Recognise(seekingReaderAt{blob}, size)
	if errors.Is(err, recode.ErrUnknown) {
		return noDeltaError{deltaUnknownEncoder, err}
	}
	if err != nil {
		return err
	}
	out := spoolWriter{ctx, m.spool}
	p := recordWriter{w: out}
	if err := p.writeRecord(recRecipe, []byte(recipe.String())); err != nil {
		return err
	}
	close(m.recipeChecked)

	select {
	case b.deltas.encodeSlot <- struct{}{}:
		defer func() { <-b.deltas.encodeSlot }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	baseFile, err := b.decompressAndVerifyBase(ctx, from, maxExpansionRatio*size)
	if err != nil {
		return err
	}
	defer baseFile.Close()
	if _, err := blob.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return b.encodeDelta(out, blob, size, recipe, baseFile)
}

// encodeDelta writes how a blob differs from a text that is mapped. Where the disk cannot read
// a page of that, this ends with an error and not the process.
func (b *Blobs) encodeDelta(to io.Writer, blob io.Reader, size int64, recipe recode.Recipe, baseFile Scratch) (err error) {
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
	index := b.deltas.indexes.Get().(*delta.Index)
	index.Reset(mapped)
	err = encodeRecords(to, blob, size, recipe, index)
	index.Reset(nil) // what is mapped goes
	b.deltas.indexes.Put(index)
	return err
}

// seekingReaderAt reads a blob at any place, for one goroutine.
type seekingReaderAt struct{ io.ReadSeeker }

// ReadAt implements io.ReaderAt.
func (a seekingReaderAt) ReadAt(p []byte, off int64) (int, error) {
	if _, err := a.Seek(off, io.SeekStart); err != nil {
		return 0, err
	}
	n, err := io.ReadFull(a, p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return n, err
}

// spoolWriter writes records to a spool.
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

// sendDelta answers a question with a delta, as far as it is made and then as it grows. The
// body goes to out. It returns how many bytes of the delta went.
func (b *Blobs) sendDelta(w http.ResponseWriter, r *http.Request, out io.Writer, q blobRequest, m *cachedDelta, result string, size int64) int64 {
	from := deltaOffset{id: m.id}
	if q.resumeAt.id == m.id && q.resumeAt.offset <= m.spool.length() {
		from = q.resumeAt
	}
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("IM", deltaEncoding)
	h.Set("Delta-Base", strconv.Quote(m.base.String()))
	h.Set(oci.SizeHeader, strconv.FormatInt(size, 10))
	h.Set(deltaResultHeader, result)
	h.Set(deltaOffsetHeader, from.String())
	w.WriteHeader(http.StatusIMUsed)
	_ = http.NewResponseController(w).Flush()
	buf := b.buffers.Get().(*[copyBufferSize]byte)
	defer b.buffers.Put(buf)
	for sent := from.offset; ; {
		n, err := m.spool.readAt(r.Context(), buf[:], sent, deltaKeepAliveInterval)
		switch {
		case err == io.EOF:
			return sent - from.offset
		case errors.Is(err, errNoDataYet): // what there is ends with a whole record
			err = (&recordWriter{w: out}).writeRecord(recKeepAlive, nil)
		case err == nil:
			n, err = out.Write(buf[:n])
			sent += int64(n)
		}
		if err != nil {
			b.log.Debug("a peer did not get all of a delta", "digest", m.blob, "sent", sent, "error", err, "request", oci.RequestID(r.Context()))
			return sent - from.offset
		}
	}
}
