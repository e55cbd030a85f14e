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
	// maxRebuilds limits the blobs that a node rebuilds from deltas at once. Each takes up to 32 MiB
	// of memory.
	maxRebuilds = 4
	// rebuildSlotTimeout is how long a rebuild waits for a free slot, unless its download waits for
	// the delta.
	rebuildSlotTimeout = 5 * time.Second
	// maxEmptyAttempts is how many consecutive deltas may break off without new bytes before the
	// blob itself is requested.
	maxEmptyAttempts = 2
	// maxEmptyAttemptsWhenWaiting replaces it for a download that waits for the delta. It allows for a
	// load balancer whose nodes each defer the delta once.
	maxEmptyAttemptsWhenWaiting = 16
	// maxDeltaRestarts is how often a download's delta may restart before the next interruption
	// ends it. Each restart saves new bytes, so the limits on empty attempts never apply.
	maxDeltaRestarts = 3
	// maxUnreadBytes limits the rebuilt bytes that wait for the reader, besides one piece. A layout can
	// supply any number of bytes within a single write to the compressor.
	maxUnreadBytes = 24 << 20
)

// rebuildReader rebuilds a blob from a delta. It returns the blob's own bytes from an offset, and
// only pieces whose checksum matches.
//
// The store reads it like any other body. While it is computing or throttled, it does not count as
// stalled. If it fails, the store requests the rest from the offset reached.
type rebuildReader struct {
	dl     *download
	ctx    context.Context // context of the transfer
	body   sourceBody      // the delta, as it comes over the link
	from   []deltaBase
	format deltaFormat
	node   string // the sender
	id     string // the sender's name for its encoding; "" if it defers the delta
	result string // the sender's delta result
	size   int64  // size of the whole blob
	off    int64  // offset of the first byte to return
	inbox  *deltaInbox
	waits  bool // the delta is not abandoned for being slower than the link, see download.waitsForDelta

	isComputing atomic.Bool
	closed      atomic.Bool

	reading      sync.Mutex // held by Read and while releasing resources; guards the fields below
	hasSlot      bool
	records      *recordReader
	uncompressed *delta.Reader
	base         Scratch
	compressor   io.WriteCloser // compresses the uncompressed stream into the pieceVerifier
	buf          []byte
	pieceVerifier
	err error

	linkBroke      bool          // reading body failed
	senderAdvanced bool          // a keep-alive has reported progress
	uncountedTime  time.Duration // time waiting for the sender that is not counted as computeTime
	saved          int64         // bytes already added to Blobs.deltaSavings
	computeTime    time.Duration // time spent computing, here and at the sender
	waitTime       time.Duration // time spent waiting for the sender since its last bytes
	startupTime    time.Duration // computeTime until the first piece was verified
	lastVerified   int64         // value of verified at the last progress
	lastProgressAt time.Duration // value of computeTime at the last progress
	computeStart   time.Time     // start of the interval not yet added to computeTime
}

// pieceVerifier buffers the compressor's output, and releases each piece to the reader once its
// checksum matches.
type pieceVerifier struct {
	checksums io.Reader
	size      int64 // size of the whole blob
	skip      int64 // bytes still to discard before the reader's offset
	verified  int64 // bytes whose checksum has matched
	piece     []byte
	ready     []byte // verified bytes for the reader
	consumed  int    // bytes of ready that the reader has taken
}

var errPieceChecksum = errors.New("a piece of the blob was not made as it should be")

// Write implements io.Writer for the compressed bytes of the blob.
func (v *pieceVerifier) Write(p []byte) (int, error) {
	fullPiece := pieceSize(v.size)
	for rest := p; len(rest) > 0; {
		left := min(int64(fullPiece), v.size-v.verified) - int64(len(v.piece))
		if left <= 0 {
			return 0, fmt.Errorf("%w: it is longer than %d bytes", errPieceChecksum, v.size)
		}
		n := min(int64(len(rest)), left)
		if v.piece == nil { // allocate once: gradual growth would multiply the memory use
			most := min(left, 16*minPieceSize) // capped, because the blob's size comes from the sender and may be wrong
			v.piece, v.ready = make([]byte, 0, most), make([]byte, 0, most)
		}
		v.piece, rest = append(v.piece, rest[:n]...), rest[n:]
		if n == left {
			if err := v.verifyPiece(); err != nil {
				return 0, err
			}
		}
	}
	return len(p), nil
}

// verifyPiece compares the complete piece with its checksum, and appends it to ready.
func (v *pieceVerifier) verifyPiece() error {
	if len(v.ready) > pieceSize(v.size)+maxUnreadBytes {
		return fmt.Errorf("%w: it yields over %d bytes at once", errMalformedDelta, maxUnreadBytes)
	}
	var checksum [checksumLen]byte
	if _, err := io.ReadFull(v.checksums, checksum[:]); err != nil {
		return unexpectedIfEOF(err)
	}
	if sum := sha256.Sum256(v.piece); [checksumLen]byte(sum[:]) != checksum {
		return fmt.Errorf("%w: the one at %d", errPieceChecksum, v.verified)
	}
	v.verified += int64(len(v.piece))
	known := min(v.skip, int64(len(v.piece)))
	v.skip -= known
	v.ready = append(v.ready, v.piece[known:]...)
	v.piece = v.piece[:0]
	return nil
}

// newRebuildReader returns a reader of the blob's bytes from offset off, rebuilt from the delta in
// body and the part of it that was saved before.
func (dl *download) newRebuildReader(ctx context.Context, body sourceBody, node string, resp deltaResponse, off int64) sourceBody {
	r := &rebuildReader{dl: dl, ctx: ctx, body: body, node: node, id: resp.offset.id, result: resp.result, size: dl.size, off: off, waits: dl.waitsForDelta()}
	r.from, r.format = resp.base.selectFrom(dl.delta.bases), resp.format
	r.inbox = newDeltaInbox(body, &dl.delta.partial, r.waits)
	dl.startReceiving(ctx, r.inbox, node, resp, off)
	return r
}

// linkState implements sourceBody. The body also counts as held while this node is computing, or has
// recently heard from a live sender.
func (r *rebuildReader) linkState() (crosses, held bool) {
	crosses, held = r.body.linkState()
	down := r.node != upstreamID && r.dl.b.members.Down(r.node)
	return crosses, held || r.isComputing.Load() || r.inbox.silence() < r.dl.b.timeouts.Stall && !down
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
			r.finishAndRecordOutcome()
		}
	}
	if len(r.ready) == 0 {
		return 0, r.err
	}
	n := copy(p, r.ready[r.consumed:])
	r.consumed += n
	return n, nil
}

// rebuildNextChunk decodes and compresses the next chunk of the blob. It returns io.EOF when the
// blob is complete.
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
			err = io.EOF // the store will not read past the last byte, so finish now
		}
		r.recordProgress()
		if err == nil && !r.hasExcessBytes() {
			err = r.checkBudget()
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
	r.recordProgress()
	return io.EOF
}

// openDecoder acquires a rebuild slot, reads the recipe, decompresses the base, and sets up the
// decoder and the compressor.
func (r *rebuildReader) openDecoder() error {
	if !r.waits { // a download that waits takes no slot while its sender defers the delta
		if err := r.acquireSlot(); err != nil {
			return err
		}
	}
	r.records = newRecordReader(timedInboxReader{r})
	word, err := r.records.readRecipe()
	if err != nil {
		return err
	}
	recipe, err := recode.ParseRecipe(word)
	if err != nil {
		return noDeltaError{deltaUnknownEncoder, err}
	}
	base, err := r.records.readBases(r.format, r.from)
	if err != nil {
		return err
	}
	if err := r.acquireSlot(); err != nil {
		return err
	}
	if r.base, err = r.dl.b.decompressBases(r.ctx, base, r.format, r.size); err != nil {
		return err
	}
	r.lastProgressAt = r.computeTime + time.Since(r.computeStart)
	r.pieceVerifier = pieceVerifier{size: r.size, skip: r.off, checksums: r.records.streamOf(recChecksums)}
	r.buf = make([]byte, 32<<10)
	r.compressor = recipe.NewWriter(&r.pieceVerifier, r.records.streamOf(recLayout))
	r.uncompressed = r.dl.b.rebuilds.readers.Get().(*delta.Reader)
	r.uncompressed.ResetWith(r.base, r.base.Size(), r.records.streamOf(recDelta), codecFor(recipe))
	return nil
}

// acquireSlot waits for a rebuild slot, unless r has one.
func (r *rebuildReader) acquireSlot() error {
	if r.hasSlot {
		return nil
	}
	var timeout <-chan time.Time
	if !r.waits {
		timeout = time.After(rebuildSlotTimeout)
	}
	select {
	case r.dl.b.rebuilds.slots <- struct{}{}:
		r.hasSlot = true
	case <-timeout:
		return noDeltaError{deltaBusy, errors.New("other deltas are being applied")}
	case <-r.inbox.closed:
		r.linkBroke = true
		return fs.ErrClosed
	case <-r.ctx.Done():
		return context.Cause(r.ctx)
	}
	return nil
}

// finishAndRecordOutcome releases the resources after r.err is set, and counts the result. After a broken
// link the delta can resume; any other failure disables deltas for this download.
func (r *rebuildReader) finishAndRecordOutcome() {
	r.releaseResources()
	dl, result := r.dl, r.result
	var declined noDeltaError
	var stopped deltaAbortedError
	isInterrupted := r.linkBroke || r.closed.Load() || r.ctx.Err() != nil || errors.Is(r.err, io.ErrUnexpectedEOF) || errors.Is(r.err, errDeltaDeferred)
	if r.err != io.EOF {
		r.inbox.close()
		_ = r.body.Close()
		dl.delta.partial.awaitReceiver()
	}
	switch {
	case r.err == io.EOF: // the store deletes the saved delta once the blob's digest is verified
		dl.b.rebuilds.recordSpeed(r.format, r.verified, r.computeTime-r.startupTime) // the startup time includes the sender's work
		dl.recordDeltaResult(r.node, result)
		return
	case errors.As(r.err, &declined):
		result = declined.reason
	case errors.As(r.err, &stopped):
		result = sanitizeDeltaResult(stopped.reason)
	case errors.Is(r.err, oci.ErrDiskFull):
		result = deltaDiskFull
	case isInterrupted:
		if r.shouldRetryAfterInterruption() {
			return
		}
		result = deltaBroken
	default:
		result = deltaBroken
		dl.b.log.Warn("a layer could not be made from a delta; the rest crosses the link as it is",
			"digest", dl.digest, "base", newBaseList(r.from), "node", r.node, "offset", r.verified, "error", r.err)
	}
	dl.b.log.Debug("a delta ends early", "digest", dl.digest, "base", newBaseList(r.from), "node", r.node, "offset", r.verified, "why", result, "error", r.err)
	dl.delta.disabledReason = result
	if !isInterrupted { // otherwise a later download can still resume the delta
		dl.delta.partial.discard()
	}
	if !r.linkBroke {
		delete(dl.tried, r.node) // the same node can serve the rest as plain bytes
	}
	dl.recordDeltaResult(r.node, result)
}

// shouldRetryAfterInterruption counts an interrupted attempt, and reports whether the download should request
// the delta again.
func (r *rebuildReader) shouldRetryAfterInterruption() bool {
	dl, limit := r.dl, maxEmptyAttempts
	if r.inbox.hasSavedBytes() || r.waits && r.senderAdvanced {
		dl.delta.emptyAttempts, dl.maxOffset = 0, -1 // progress, even if the blob has not grown
	}
	if r.inbox.hasSavedBytes() {
		dl.b.lostDeltas.forget(dl.digest)
	} else {
		dl.b.lostDeltas.add(dl.digest, r.id)
	}
	if dl.waitsForDelta() {
		limit = maxEmptyAttemptsWhenWaiting
	}
	if errors.Is(r.err, errDeltaDeferred) {
		delete(dl.tried, r.node)
	}
	dl.delta.emptyAttempts++
	return dl.delta.emptyAttempts < limit && dl.delta.partial.restarts < maxDeltaRestarts && !dl.b.lostDeltas.isAtLimit(dl.digest)
}

// Close implements io.Closer. It does not wait for a pending Read, which returns soon and releases
// the resources itself.
func (r *rebuildReader) Close() error {
	r.closed.Store(true)
	r.inbox.close()
	err := r.body.Close()
	r.releaseUnlessReading()
	return err
}

// releaseUnlessReading releases r's resources unless a Read is running. In that case, Read releases them when
// it returns.
func (r *rebuildReader) releaseUnlessReading() {
	if r.reading.TryLock() {
		r.releaseResources()
		r.reading.Unlock()
	}
}

// releaseResources frees the decoder, the base file and the rebuild slot. The caller holds
// r.reading.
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
