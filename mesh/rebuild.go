package mesh

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
	// maxRebuilds is how many blobs a node makes from deltas at once. Each takes up to
	// 32 MiB of memory.
	maxRebuilds = 4
	// rebuildSlotTimeout is how long another one waits for its turn.
	rebuildSlotTimeout = 5 * time.Second
	// maxEmptyAttempts is how often in a row a delta may end early, without anything new, until the
	// blob itself is asked for.
	maxEmptyAttempts = 2
	// computeBudgetDivisor is which part of the time that the link needs for the rest of the blob
	// may go into computing, beside Patience.Delta.
	computeBudgetDivisor = 4
	// rebuildStallTimeout is how long computing may bring nothing where it does not matter what the link
	// could have brought.
	rebuildStallTimeout = time.Minute
)

// rebuildPool bounds the blobs that this node makes from deltas, and knows how quickly it
// does that.
type rebuildPool struct {
	slots   chan struct{} // a token for each
	readers sync.Pool     // of *delta.Reader, which take much memory

	mu         sync.Mutex
	speed      int64 // bytes a second of the last one
	measuredAt time.Time
}

func newRebuildPool() rebuildPool {
	return rebuildPool{slots: make(chan struct{}, maxRebuilds), readers: sync.Pool{New: func() any { return new(delta.Reader) }}}
}

// breakEvenLinkRate returns up to how many bytes a second of a link deltas pay.
func (r *rebuildPool) breakEvenLinkRate() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.speed == 0 || time.Since(r.measuredAt) >= speedTTL {
		return fastLinkRate
	}
	return min(fastLinkRate, r.speed/2)
}

// recordSpeed notes that so many bytes were made in a time without that for the link.
func (r *rebuildPool) recordSpeed(n int64, d time.Duration) {
	if n < minPieceSize {
		return // says little
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.speed, r.measuredAt = int64(float64(n)/max(d, time.Millisecond).Seconds()), time.Now()
}

// recordTooSlow notes that a delta was given up, since the link could have brought more meanwhile.
func (r *rebuildPool) recordTooSlow(linkRate int64) {
	if linkRate < fastLinkRateWhenBusy {
		return // a delta pays there even if some fail
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.speed, r.measuredAt = 2*fastLinkRateWhenBusy, time.Now()
}

// rebuildReader is a body that another zone sends as a delta. Its reader gets the blob's own
// bytes, from an offset on, and none that has not its seal.
//
// The store reads it like any other. While it computes, or its link is held back, its
// silence is no fault of the sender. When it fails the store asks for the rest, from the
// offset reached.
type rebuildReader struct {
	dl     *download
	ctx    context.Context // of the body
	body   sourceBody      // what crosses
	from   deltaBase
	node   string // that sends
	result string // the delta came about
	size   int64  // of the blob
	off    int64  // where the reader begins

	isComputing atomic.Bool
	lastRead    atomic.Int64 // when anything came, in nanoseconds since the start of the node
	closed      atomic.Bool

	reading      sync.Mutex // held by Read, and to let go of what follows
	hasSlot      bool
	records      *recordReader
	uncompressed *delta.Reader
	base         Scratch
	compressor   io.WriteCloser // takes text, and writes the blob to pieces
	buf          []byte
	pieceVerifier
	err error

	resumedAt      int64         // bytes of the delta that came before
	received       int64         // that came now
	linkBroke      bool          // the link did
	saved          int64         // by it, as they were counted
	computeTime    time.Duration // on computing, here and at the sender
	waitTime       time.Duration // for the sender since it last sent something
	startupTime    time.Duration // of that, until the first bytes were there
	lastVerified   int64         // bytes of the blob that were there
	lastProgressAt time.Duration // when the last ones came, in time spent
	computeStart   time.Time     // when that was counted last
}

// pieceVerifier is the blob on its way from the encoder to the reader.
type pieceVerifier struct {
	checksums io.Reader
	size      int64 // of the blob
	skip      int64 // to the first byte that the reader wants
	verified  int64 // bytes that have their seal
	piece     []byte
	ready     []byte // what the reader may have
	consumed  int    // of that
}

var errPieceChecksum = errors.New("a piece of the blob was not made as it should be")

// Write takes bytes of the blob.
func (s *pieceVerifier) Write(p []byte) (int, error) {
	fullPiece := pieceSize(s.size)
	for rest := p; len(rest) > 0; {
		left := min(int64(fullPiece), s.size-s.verified) - int64(len(s.piece))
		if left <= 0 {
			return 0, fmt.Errorf("%w: it is longer than %d bytes", errPieceChecksum, s.size)
		}
		n := min(int64(len(rest)), left)
		if s.piece == nil { // the full size at once: growing in steps, it would be there several times
			most := min(left, 16*minPieceSize) // a sender says how large the blob is, and may be wrong
			s.piece, s.ready = make([]byte, 0, most), make([]byte, 0, most)
		}
		s.piece, rest = append(s.piece, rest[:n]...), rest[n:]
		if n == left {
			if err := s.verifyPiece(); err != nil {
				return 0, err
			}
		}
	}
	return len(p), nil
}

// verifyPiece gives a complete piece to the reader if it has its seal.
func (s *pieceVerifier) verifyPiece() error {
	var checksum [checksumLen]byte
	if _, err := io.ReadFull(s.checksums, checksum[:]); err != nil {
		return unexpectedIfEOF(err)
	}
	if sum := sha256.Sum256(s.piece); [checksumLen]byte(sum[:]) != checksum {
		return fmt.Errorf("%w: the one at %d", errPieceChecksum, s.verified)
	}
	s.verified += int64(len(s.piece))
	known := min(s.skip, int64(len(s.piece)))
	s.skip -= known
	s.ready = append(s.ready, s.piece[known:]...)
	s.piece = s.piece[:0]
	return nil
}

// newRebuildReader returns the bytes of the blob from off on, made from the delta that line brings.
func (dl *download) newRebuildReader(ctx context.Context, body sourceBody, node string, resp deltaResponse, off int64) sourceBody {
	r := &rebuildReader{dl: dl, ctx: ctx, body: body, node: node, result: resp.result, size: dl.size, off: off}
	for _, from := range dl.delta.bases {
		if from.digest == resp.base {
			r.from = from
		}
	}
	r.lastRead.Store(int64(time.Since(dl.b.started)))
	if k := &dl.delta.partial; k.resumeOffset() != resp.offset || k.base != resp.base {
		k.discard()
		*k = partialDelta{base: resp.base, node: node, id: resp.offset.id, bytes: newSpool(dl.b.scratch)}
	}
	r.resumedAt = resp.offset.offset
	return r
}

// linkState implements sent.
func (r *rebuildReader) linkState() (crosses, held bool) {
	crosses, held = r.body.linkState()
	silent := time.Since(r.dl.b.started) - time.Duration(r.lastRead.Load())
	down := r.node != upstreamID && r.dl.b.members.Down(r.node)
	return crosses, held || r.isComputing.Load() || silent < r.dl.b.timeouts.Stall && !down
}

// Read implements io.Reader.
func (r *rebuildReader) Read(p []byte) (int, error) {
	r.reading.Lock()
	r.computeStart = time.Now()
	defer func() {
		r.computeTime += time.Since(r.computeStart)
		r.reading.Unlock()
		if r.closed.Load() {
			r.releaseUnlessReading()
		}
	}()
	r.isComputing.Store(true)
	defer r.isComputing.Store(false)
	if r.consumed == len(r.ready) {
		r.ready, r.consumed = r.ready[:0], 0
	}
	for len(r.ready) == 0 && r.err == nil {
		if r.err = r.rebuildNextChunk(); r.err != nil {
			r.recordOutcome()
		}
	}
	if len(r.ready) == 0 {
		return 0, r.err
	}
	n := copy(p, r.ready[r.consumed:])
	r.consumed += n
	return n, nil
}

// rebuildNextChunk makes a little more of the blob. io.EOF says that it is complete.
func (r *rebuildReader) rebuildNextChunk() error {
	if r.uncompressed == nil {
		if err := r.openDecoder(); err != nil {
			return err
		}
	}
	n, err := r.uncompressed.Read(r.buf)
	if n > 0 {
		if _, err := r.compressor.Write(r.buf[:n]); err != nil {
			return err
		}
		if r.verified == r.size {
			err = io.EOF // nobody reads on
		}
		if budgetErr := r.recordSavingsAndCheckBudget(); budgetErr != nil && err == nil {
			return budgetErr
		}
	}
	if err != io.EOF {
		return err
	}
	if err := r.compressor.Close(); err != nil {
		return err
	}
	if r.verified != r.size {
		return fmt.Errorf("%w: it ends at %d of %d bytes", errPieceChecksum, r.verified, r.size)
	}
	_ = r.recordSavingsAndCheckBudget()
	return io.EOF
}

// openDecoder reads who made the blob, and has the text of the base.
func (r *rebuildReader) openDecoder() error {
	timer := time.NewTimer(rebuildSlotTimeout)
	defer timer.Stop()
	select {
	case r.dl.b.rebuilds.slots <- struct{}{}:
		r.hasSlot = true
	case <-timer.C:
		return noDeltaError{deltaBusy, errors.New("other deltas are being applied")}
	case <-r.ctx.Done():
		return context.Cause(r.ctx)
	}
	old := r.dl.delta.partial.bytes
	if old.length() != r.resumedAt {
		return fmt.Errorf("%w: it goes on at %d", errMalformedDelta, r.resumedAt)
	}
	r.records = newRecordReader(old.snapshotReader(), timedBodyReader{r}, r.saveForResume, r.onKeepAlive)
	word, err := r.records.readRecipe()
	if err != nil {
		return err
	}
	recipe, err := recode.ParseRecipe(word)
	if err != nil {
		return noDeltaError{deltaUnknownEncoder, err}
	}
	if r.base, err = r.dl.b.decompressAndVerifyBase(r.ctx, r.from, maxExpansionRatio*r.size); err != nil {
		return err
	}
	r.pieceVerifier = pieceVerifier{size: r.size, skip: r.off, checksums: r.records.streamOf(recChecksums)}
	r.buf = make([]byte, 32<<10)
	r.compressor = recipe.NewWriter(&r.pieceVerifier, r.records.streamOf(recLayout))
	r.uncompressed = r.dl.b.rebuilds.readers.Get().(*delta.Reader)
	r.uncompressed.Reset(r.base, r.base.Size(), r.records.streamOf(recDelta))
	return nil
}

// timedBodyReader is what crosses, for the records.
type timedBodyReader struct{ *rebuildReader }

func (l timedBodyReader) Read(p []byte) (int, error) {
	began := time.Now()
	l.computeTime += began.Sub(l.computeStart)
	l.isComputing.Store(false)
	n, err := l.body.Read(p)
	l.isComputing.Store(true)
	l.computeStart = time.Now()
	l.waitTime += l.computeStart.Sub(began)
	l.received += int64(n)
	l.lastRead.Store(int64(time.Since(l.dl.b.started)))
	l.linkBroke = l.linkBroke || err != nil && err != io.EOF
	return n, err
}

// saveForResume has a record for the case that the link breaks. Without space there is none.
func (r *rebuildReader) saveForResume(record []byte) {
	r.waitTime = 0
	k := &r.dl.delta.partial
	if k.bytes != nil && k.bytes.write(r.ctx, record) != nil {
		k.discard()
	}
}

// onKeepAlive is told that the sender has nothing yet. That took no time from this node if it was
// computing itself meanwhile.
func (r *rebuildReader) onKeepAlive() error {
	r.computeTime += min(deltaKeepAliveInterval, r.waitTime)
	r.waitTime = 0
	return r.recordSavingsAndCheckBudget()
}

// recordSavingsAndCheckBudget counts what the delta has saved. It fails where the link could have brought more
// in the time that this node and the sender spent on it.
func (r *rebuildReader) recordSavingsAndCheckBudget() error {
	zone, _ := r.dl.b.remoteZoneOf(r.node)
	saved := max(0, r.verified-r.off) - r.received
	if saved > r.saved {
		r.dl.b.deltaSavings.counter(zone, r.dl.b.zone, r.dl.currentCause()).Add(saved - r.saved)
		r.saved = saved
	}
	if r.verified > r.lastVerified {
		r.lastVerified, r.lastProgressAt = r.verified, r.computeTime
	}
	_, rate := r.dl.b.classifyLink(zone)
	if rate == 0 && r.computeTime-r.lastProgressAt > rebuildStallTimeout {
		return noDeltaError{deltaBusy, fmt.Errorf("nothing new in %v of computing", r.computeTime-r.lastProgressAt)}
	}
	missed := int64(float64(rate) * (r.computeTime - r.dl.b.timeouts.Delta).Seconds())
	if r.verified == 0 {
		r.startupTime = r.computeTime
	} else if r.verified > int64(float64(rate)*(r.computeTime-r.startupTime).Seconds()) {
		return nil // the time until the first bytes were there does not come back
	}
	if missed > max(0, saved)+(r.size-max(r.verified, r.off))/computeBudgetDivisor {
		r.dl.b.rebuilds.recordTooSlow(rate)
		return noDeltaError{deltaBusy, fmt.Errorf("%v of computing for %d bytes", r.computeTime, r.verified)}
	}
	return nil
}

// recordOutcome notes how the delta ended, and what that says about another one.
func (r *rebuildReader) recordOutcome() {
	r.releaseResources()
	dl, result := r.dl, r.result
	var declined noDeltaError
	var stopped deltaAbortedError
	switch {
	case r.err == io.EOF:
		dl.delta.partial.discard()
		dl.b.rebuilds.recordSpeed(r.verified, r.computeTime-r.startupTime) // not what the sender did before
		dl.recordDeltaResult(r.node, result)
		return
	case errors.As(r.err, &declined):
		result = declined.reason
	case errors.As(r.err, &stopped):
		result = sanitizeDeltaResult(stopped.reason)
	case errors.Is(r.err, oci.ErrDiskFull):
		result = deltaDiskFull
	case r.linkBroke || r.closed.Load() || r.ctx.Err() != nil || errors.Is(r.err, io.ErrUnexpectedEOF):
		if dl.delta.partial.resumeOffset().offset > r.resumedAt {
			dl.delta.emptyAttempts = 0
		}
		if dl.delta.emptyAttempts++; dl.delta.emptyAttempts < maxEmptyAttempts {
			return
		}
		result = deltaBroken
	default:
		result = deltaBroken
		dl.b.log.Warn("a layer could not be made from a delta; the rest crosses the link as it is",
			"digest", dl.digest, "base", r.from.digest, "node", r.node, "offset", r.verified, "error", r.err)
	}
	dl.b.log.Debug("a delta ends early", "digest", dl.digest, "base", r.from.digest, "node", r.node, "offset", r.verified, "why", result, "error", r.err)
	dl.delta.disabledReason = result
	dl.delta.partial.discard()
	if !r.linkBroke {
		delete(dl.tried, r.node) // it has the rest as well
	}
	dl.recordDeltaResult(r.node, result)
}

// Close implements io.Closer. It waits for no Read: that returns soon, and leaves.
func (r *rebuildReader) Close() error {
	r.closed.Store(true)
	err := r.body.Close()
	r.releaseUnlessReading()
	return err
}

// releaseUnlessReading lets go of what the blob is made with, unless a Read uses it, which then does so.
func (r *rebuildReader) releaseUnlessReading() {
	if r.reading.TryLock() {
		r.releaseResources()
		r.reading.Unlock()
	}
}

// releaseResources must be called with reading held.
func (r *rebuildReader) releaseResources() {
	if r.uncompressed != nil {
		r.uncompressed.Reset(nil, 0, nil)
		r.dl.b.rebuilds.readers.Put(r.uncompressed)
		r.uncompressed = nil
	}
	if r.base != nil {
		_ = r.base.Close()
		r.base = nil
	}
	if r.hasSlot {
		<-r.dl.b.rebuilds.slots
		r.hasSlot = false
	}
	if r.err == nil {
		r.err = fs.ErrClosed
	}
}
