package deltas

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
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
	// maxRecipeRecordSize is more than a sender writes of a delta that is still queued.
	maxRecipeRecordSize = 64
	// maxUnreadBytes limits the rebuilt bytes that wait for the reader, besides one piece. A layout can
	// supply any number of bytes within a single write to the compressor.
	maxUnreadBytes = 24 << 20
)

// rebuildReader rebuilds a blob from a delta. It returns the blob's own bytes from an offset, and
// only pieces whose checksum matches.
//
// One rebuildBody uses it at a time. After a break of the link it may pass to the next; see suspend.go.
type rebuildReader struct {
	rx     *Receiver
	ctx    context.Context // context of the transfer
	body   link.Body       // the delta, as it comes over the link
	from   []Base
	format deltaFormat
	node   string // the sender
	id     string // the sender's name for its encoding; "" if it defers the delta
	result string // the sender's delta result
	size   int64  // size of the whole blob
	off    int64  // offset of the first byte to return
	inbox  *deltaInbox
	waits  bool // the delta is not abandoned for being slower than the link, see Receiver.WaitsForDelta
	// offersTokens means that the sender knows deltaFormatTokens.
	offersTokens bool
	// beganInBackground limits waits to the time until a client needs the blob.
	beganInBackground bool

	isComputing atomic.Bool

	deltaDecoder
	chunks chunkDecoder
	err    error

	linkBroke      bool          // reading body failed
	senderAdvanced bool          // a keep-alive has reported progress
	uncountedTime  time.Duration // time waiting for the sender that is not counted as computeTime
	saved          int64         // bytes already added to Service.deltaSavings
	computeTime    time.Duration // time spent computing, here and at the sender
	patientTime    time.Duration // the part of computeTime during which nobody waited for the blob
	patientAt      time.Time     // when the rebuild was last known to be patient
	waitTime       time.Duration // time spent waiting for the sender since its last bytes
	startupTime    time.Duration // computeTime until the first piece was verified
	lastVerified   int64         // value of verified at the last progress
	lastProgressAt time.Duration // value of computeTime at the last progress
	computeStart   time.Time     // start of the interval not yet added to computeTime
}

// Rebuild returns a reader of the blob's bytes from offset off, rebuilt from the delta in
// body and the part of it that was saved before. bases are those that the request offered.
func (rx *Receiver) Rebuild(ctx context.Context, body link.Body, node string, resp Response, bases []Base, off, size int64) link.Body {
	r := &rebuildReader{
		rx: rx, ctx: ctx, body: body, node: node, id: resp.offset.id, result: resp.Result, size: size, off: off, waits: rx.WaitsForDelta(),
	}
	r.patientAt = time.Now()
	r.beganInBackground = !rx.download.CountsEveryByte() && rx.download.HasTimeToSpare()
	r.from = resp.base.selectFrom(append([]Base{{Digest: oci.EmptyDeltaBase}}, bases...))
	r.format = resp.format
	r.offersTokens = resp.offersTokens
	r.inbox = newDeltaInbox(body, &rx.partial, r.waits)
	rx.startReceiving(ctx, r.inbox, node, resp, off, size)
	return newRebuildBody(r)
}

// rebuildNextChunk decodes and compresses the next chunk of the blob. It returns io.EOF when the
// blob is complete.
func (r *rebuildReader) rebuildNextChunk() error {
	r.reportRebuilding()
	r.expediteIfUrgent()
	err := r.chunks.decodeNext()
	if err == nil || err == io.EOF {
		r.recordProgress()
	}
	if err == nil && !r.hasExcessBytes() {
		err = r.checkBudget()
	}
	return err
}

// readAndCheckHead reads the recipe and the bases, and decides whether the delta is of use.
func (r *rebuildReader) readAndCheckHead() error {
	if !r.waits { // a download that waits takes no slot while its sender defers the delta
		if err := r.acquireSlot(); err != nil {
			return err
		}
	}
	r.records = newRecordReader(suspendingReader{r})
	r.hasRecordReady = func() bool { return r.inbox.hasRecordReady() } // the inbox changes with each response
	if err := r.readHead(r.format, r.from); err != nil {
		return err
	}
	if r.rx.needsTokens && r.format != deltaFormatTokens { // a load balancer may choose an upstream node without tokens
		return noDeltaError{ResultUnsupported, errors.New("the sender knows no deltas of tokens")}
	}
	if kind := kindOfRecipe(r.recipe); kind == CompressedBlob && r.rx.kind == RawBlob { // the earlier version has misled
		if !r.isPatient() && r.linkRate() >= r.rx.service.rebuilds.breakEvenLinkRate(kind) {
			return noDeltaError{ResultFastLink, errors.New("the link is faster than the blob's compression")}
		}
		r.rx.kind = kind
	}
	return nil
}

// openDecoder acquires a rebuild slot, decompresses the base, and sets up the decoder and the compressor.
func (r *rebuildReader) openDecoder() error {
	if err := r.acquireSlot(); err != nil {
		return err
	}
	r.reportRebuilding()
	if err := r.open(r.ctx, r.rx.service, r.format, r.size, r.off, baseObserver{r}); err != nil {
		return err
	}
	r.chunks.start(func() error { return r.decodeChunk(r.ctx) })
	r.lastProgressAt = r.computeTime + time.Since(r.computeStart)
	return nil
}

func (r *rebuildReader) reportRebuilding() {
	r.rx.service.incoming.set(r.rx.digest, Progress{StageRebuilding, toPercent(r.verified, r.size)})
}

// acquireSlot waits for the rebuild's turn, unless that has started.
func (r *rebuildReader) acquireSlot() error {
	s := r.rx.service
	began := time.Now()
	if r.turn == nil {
		r.turn = s.cores.Enqueue(cores.Task{Step: cores.Rebuild, Size: r.size, ArrivedAt: began, IsUrgent: !r.rx.askedInBackground})
	}
	for {
		select {
		case <-r.turn.Started():
			return nil
		case <-time.After(deltaKeepAliveInterval):
			s.incoming.set(r.rx.digest, Progress{Stage: StageQueued})
			r.expediteIfUrgent()
			if !r.isPatient() && time.Since(began) >= rebuildSlotTimeout {
				return noDeltaError{ResultBusy, errors.New("other deltas are being applied")}
			}
		case <-r.inbox.closed:
			r.linkBroke = true
			return fs.ErrClosed
		case <-r.ctx.Done():
			return context.Cause(r.ctx)
		}
	}
}

// hasBecomeUrgent reports whether the download has become urgent since its request.
func (r *rebuildReader) hasBecomeUrgent() bool {
	return r.rx.askedInBackground && r.rx.download.IsUrgent()
}

func (r *rebuildReader) expediteIfUrgent() {
	if r.hasBecomeUrgent() {
		r.turn.Expedite()
	}
}

// recordOutcome ends the response after r.err is set, and counts the result. It reports whether the download will ask for
// the rest of the same delta, as after a broken link. After a wrong recipe, a delta of tokens can follow. Any other failure
// disables deltas for this download.
func (r *rebuildReader) recordOutcome() (willResume bool) {
	rx, result := r.rx, r.result
	var declined noDeltaError
	var stopped deltaAbortedError
	isInterrupted := r.linkBroke || r.inbox.wasClosed() || r.ctx.Err() != nil || errors.Is(r.err, io.ErrUnexpectedEOF) ||
		errors.Is(r.err, errDeltaDeferred)
	if r.err != io.EOF {
		r.inbox.close()
		_ = r.body.Close()
		rx.partial.awaitReceiver()
	}
	switch {
	case r.err == io.EOF: // the store deletes the saved delta once the blob's digest is verified
		// Opening archives is so slow that it would rule out deltas for clients. Tokens say nothing about compressing.
		if !r.beganInBackground && r.recipe.Family != recode.Tokens {
			rx.service.rebuilds.recordSpeed(kindOfRecipe(r.recipe), r.format, r.verified, r.computeTime-r.startupTime) // the startup time includes the sender's work
		}
		rx.RecordResult(r.node, result)
		return false
	case errors.Is(r.err, errNowUrgent), errors.Is(r.err, errLinkWasFast):
		// A saved delta would keep its format, and make a client wait for it.
		if rx.partial.length() <= maxRecipeRecordSize || errors.Is(r.err, errLinkWasFast) {
			rx.partial.discard()
		}
		rx.download.NoteProgress()
		rx.download.AllowRetry(r.node)
		return rx.partial.length() > 0
	case errors.As(r.err, &declined):
		result = declined.reason
	case errors.As(r.err, &stopped):
		result = sanitizeDeltaResult(stopped.reason)
		if isCausedByLayer(result) && r.netSavings() > (r.size-r.off)/2 { // the layer has mostly crossed as a delta
			rx.RecordResult(r.node, r.result)
		}
	case errors.Is(r.err, oci.ErrDiskFull):
		result = ResultDiskFull
	case isInterrupted:
		if r.shouldRetryAfterInterruption() {
			return true
		}
		result = ResultBroken
	case r.offersTokens && r.mayNeedTokens():
		rx.service.self.Log.Info("a layer's encoder differs from the one that its start suggests; asking for a delta of its tokens",
			"digest", rx.digest, "recipe", r.recipe, "offset", r.verified, "error", r.err)
		rx.needsTokens = true
		rx.partial.discard()
		rx.download.AllowRetry(r.node)
		return false
	default:
		result = ResultBroken
		rx.service.self.Log.Warn("a layer could not be made from a delta; the rest crosses the link as it is",
			"digest", rx.digest, "base", newBaseList(r.from), "node", r.node, "offset", r.verified, "error", r.err)
	}
	rx.service.self.Log.Debug("a delta ends early",
		"digest", rx.digest, "base", newBaseList(r.from), "node", r.node, "offset", r.verified, "why", result, "error", r.err)
	rx.disabledReason = result
	if !isInterrupted { // otherwise a later download can still resume the delta
		rx.partial.discard()
	}
	if !r.linkBroke {
		rx.download.AllowRetry(r.node) // the same node can serve the rest as plain bytes
	}
	rx.RecordResult(r.node, result)
	return false
}

// shouldRetryAfterInterruption counts an interrupted attempt, and reports whether the download should request
// the delta again.
func (r *rebuildReader) shouldRetryAfterInterruption() bool {
	rx, limit := r.rx, maxEmptyAttempts
	if r.inbox.hasSavedBytes() || (r.waits && r.senderAdvanced) {
		rx.emptyAttempts = 0
		rx.download.NoteProgress()
	}
	if r.inbox.hasSavedBytes() {
		rx.service.lostDeltas.forget(rx.digest)
	} else {
		rx.service.lostDeltas.add(rx.digest, r.id)
	}
	if rx.WaitsForDelta() {
		limit = maxEmptyAttemptsWhenWaiting
	}
	if errors.Is(r.err, errDeltaDeferred) {
		rx.download.AllowRetry(r.node)
	}
	rx.emptyAttempts++
	return rx.emptyAttempts < limit && rx.partial.restarts < maxDeltaRestarts && !rx.service.lostDeltas.isAtLimit(rx.digest)
}

// releaseResources frees the decoder, the base file and the rebuild slot.
func (r *rebuildReader) releaseResources() {
	r.chunks.stop()
	r.release(&r.rx.service.rebuilds)
	r.rx.service.waitDepths.set(r.rx.digest, 0)
	if !r.rx.hasSuspended.Load() { // otherwise the progress is that of the suspended rebuild
		r.rx.service.incoming.remove(r.rx.digest)
	}
}
