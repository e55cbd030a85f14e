package deltas

import (
	"bytes"
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// Download is the transfer of one blob, for which a Receiver rebuilds deltas.
type Download interface {
	// CountsEveryByte reports whether the download wants the smallest delta on any link, whoever waits.
	CountsEveryByte() bool
	// HasTimeToSpare reports whether nothing waits for the download now.
	HasTimeToSpare() bool
	// IsUrgent reports whether it comes before background work now, as for a client or a recall. It may still have time to spare.
	IsUrgent() bool
	// CurrentCause returns the cause under which its bytes are counted now.
	CurrentCause() link.Cause
	// AllowRetry lets it ask node again, because that has not failed.
	AllowRetry(node string)
	// NoteProgress restarts its time limit, although the blob has not grown.
	NoteProgress()
}

// Receiver is what lasts from one delta of a download to the next. The download's goroutine owns it.
type Receiver struct {
	service        *Service
	download       Download
	digest         digest.Digest
	kind           BlobKind     // CompressedBlob, unless PredictKind has found otherwise
	partial        partialDelta // the received part of the latest delta
	emptyAttempts  int          // consecutive deltas that broke off without new bytes
	disabledReason string       // the delta result that rules out further deltas, or ""
	needsTokens    bool         // a recipe has failed to reproduce the blob, so only deltaFormatTokens can
	reported       bool         // the outcome has been counted
	isGuess        bool         // see NoteGuess

	suspended    chan *rebuildReader // yields the rebuild that waits for the link, and is closed once there is none; may be nil
	hasSuspended atomic.Bool         // such a rebuild exists; any goroutine may read this

	askedInBackground bool          // the last request was not urgent
	arrivalWait       time.Duration // how long senders have deferred the delta because they lacked the blob
}

// NewReceiver returns the Receiver for a download of the blob d.
func (s *Service) NewReceiver(d digest.Digest, download Download) *Receiver {
	return &Receiver{service: s, download: download, digest: d}
}

// DisabledReason returns the delta result that rules out a delta for this download, or "".
func (rx *Receiver) DisabledReason() string {
	switch {
	case !rx.service.CanReceive():
		return ResultUnsupported
	case rx.disabledReason == "" && rx.service.lostDeltas.isAtLimit(rx.digest):
		return ResultBroken
	}
	return rx.disabledReason
}

// Disable rules out further deltas after one from node has failed, and counts the result.
func (rx *Receiver) Disable(node, result string) {
	rx.disabledReason = result
	rx.RecordResult(node, result)
}

// NewRequest returns a request that offers bases, and resumes the saved delta. minSize is the smallest rest of the
// blob for which a delta is wanted. linkRate is as for chooseDeltaFormat.
func (rx *Receiver) NewRequest(bases []digest.Digest, minSize, linkRate int64) Request {
	q := Request{bases: bases, minDeltaSize: minSize, waitsForDelta: rx.WaitsForDelta(), format: rx.chooseDeltaFormat(linkRate)}
	q.isUrgent = rx.download.IsUrgent()
	rx.askedInBackground = q.waitsForDelta && !q.isUrgent
	q.resumeAt, q.resumePrefix = rx.partial.resumeMarks()
	return q
}

// chooseDeltaFormat returns the format to request over a link of linkRate bytes per second. linkRate is 0
// if only the bytes count, or the link is assumed to be slow. A saved delta keeps its format,
// because another would restart it.
func (rx *Receiver) chooseDeltaFormat(linkRate int64) deltaFormat {
	switch saved := rx.partial.label.Format; {
	case rx.needsTokens:
		return deltaFormatTokens
	case rx.partial.length() > 0 && (saved.opensAllArchives() || saved == deltaFormat2Fast || saved == deltaFormatTokens):
		return saved
	case rx.service.rebuilds.needsFastFormat(linkRate):
		return deltaFormat2Fast
	}
	return deltaFormat3
}

// WaitsForDelta reports whether the download waits for its delta for as long as the sender makes
// progress, even if the whole blob would arrive sooner. It does if it minimises bytes, or if a part of
// the delta has already crossed the link.
func (rx *Receiver) WaitsForDelta() bool {
	return rx.download.CountsEveryByte() || rx.download.HasTimeToSpare() || rx.partial.length() > 0
}

// RecordResult counts how the blob came from another zone, at most once per download.
func (rx *Receiver) RecordResult(node, result string) {
	zone, other := rx.service.self.RemoteZoneOf(node)
	if rx.reported || !other || result == "" {
		return
	}
	if rx.needsTokens && result != ResultMade && result != ResultReused { // the first failure is the cause
		result = ResultBroken
	}
	rx.reported = true
	if rx.isGuess {
		rx.service.futileAttempts.record(result)
	}
	rx.service.deltaResults.add(DeltaResult{From: zone, To: rx.service.self.Zone, Result: result})
	if observe := rx.service.deltaResults.onUpstreamResult; observe != nil && node == peers.UpstreamID {
		observe(rx.digest, result)
	}
}

// Kind returns the expected kind of the blob.
func (rx *Receiver) Kind() BlobKind { return rx.kind }

// PredictKind expects the blob to be of the same kind as its earlier version.
func (rx *Receiver) PredictKind(ctx context.Context, earlier Base) {
	rx.kind = rx.service.detectBlobKind(ctx, earlier)
}

// detectBlobKind returns the kind of a stored blob by its first bytes, since media types are unreliable. An
// unreadable blob counts as compressed.
func (s *Service) detectBlobKind(ctx context.Context, blob Base) BlobKind {
	ctx, cancel := context.WithTimeout(ctx, peers.ProbeTimeout)
	defer cancel()
	f, err := s.openBasePrefix(ctx, blob, magicSize)
	if err != nil {
		return CompressedBlob
	}
	defer f.Close()
	return readBlobKind(f)
}

// magicSize is the number of bytes that show a blob's kind.
const magicSize = 4

// readBlobKind reads the first bytes of a blob, and returns its kind. An unreadable blob counts as compressed.
func readBlobKind(blob io.Reader) BlobKind {
	var magic [magicSize]byte
	if _, err := io.ReadFull(blob, magic[:]); err != nil {
		return CompressedBlob
	}
	recipe, err := recode.RecogniseExpanded(bytes.NewReader(magic[:]), magicSize, recode.ExpandNone)
	if err != nil {
		return CompressedBlob
	}
	return kindOfRecipe(recipe)
}
