package mesh

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// minDeltaBlobSize is the size of the smallest layer that is sent as a delta.
const minDeltaBlobSize = 256 << 10

// deltaState is a download's state for receiving its blob as a delta. The download's goroutine owns
// it.
type deltaState struct {
	repo           string // repository of the push; "" if the metadata already references the blob
	basesLoaded    bool
	bases          []deltaBase  // candidate bases that this zone holds
	expectedSize   int64        // size of the blob according to a manifest; 0 if unknown
	kind           blobKind     // that of the blob's earlier version where dependsOnBlobKind, else compressedBlob
	partial        partialDelta // the received part of the latest delta
	sampled        bool         // a speed sample has already been requested
	emptyAttempts  int          // consecutive deltas that broke off without new bytes
	disabledReason string       // the delta result that rules out further deltas, or ""
	reported       bool         // the outcome has been counted
}

// deltaResponse holds the delta headers of a blob response.
type deltaResponse struct {
	base   baseList // base of the delta in the body; "" if the body is the blob itself
	format deltaFormat
	offset deltaOffset // position in the delta at which the body starts
	result string      // how the delta was made, or why there is none
	// hasPreamble means that the body says where it starts, see deltaPreambleHeader.
	hasPreamble bool
}

// deltaBases returns the bases that this download can offer to a zone, and the smallest remaining
// size for which a delta is worthwhile. Without bases it returns the reason. The reason is "" if
// this download never uses deltas, whatever the link. sender is the node that will be asked, or "" if
// it is the one that waits for the result.
func (dl *download) deltaBases(ctx context.Context, zone, sender string, off int64) (bases []digest.Digest, minSize int64, reason string) {
	b, s := dl.b, &dl.delta
	if !dl.storesCopy || (dl.isImport && zone != upstreamID) {
		return nil, 0, ""
	}
	switch {
	case b.relatives == nil || b.scratch == nil:
		return nil, 0, deltaUnsupported
	case s.disabledReason != "":
		return nil, 0, s.disabledReason
	case len(b.suspects.forBlob(dl.digest)) > 0, b.lostDeltas.isAtLimit(dl.digest):
		return nil, 0, deltaBroken
	}
	if !s.basesLoaded && (dl.size < 0 || dl.size-off >= minDeltaBlobSize || s.partial.length() > 0) {
		dl.loadBases(ctx, zone, sender)
	}
	if len(s.bases) > 0 {
		dl.refreshLinkFloor(ctx, zone, sender)
	}
	link, rate := dl.classifyLink(zone)
	// The first bytes of a delta take about a second, so the blob must take longer than that on the
	// link.
	minSize = max(minDeltaBlobSize, rate)
	if s.partial.length() > 0 {
		minSize = 0 // however little of the blob is missing, less of its delta is
	}
	switch {
	case link == fastLink:
		return nil, 0, deltaFastLink
	case dl.size >= 0 && dl.size-off < minSize:
		return nil, 0, deltaTooSmall
	}
	dl.moveResumedBasesFirst(ctx)
	if len(s.bases) == 0 {
		return nil, 0, deltaNoBase
	}
	offered := s.bases
	if rate >= fastLinkRate && s.partial.length() == 0 { // a long search in vain would take longer than this link
		offered = offered[:min(len(offered), leadingBases)]
	}
	for _, from := range offered {
		bases = append(bases, from.digest)
	}
	return bases, minSize, ""
}

// loadBases finds the download's bases, and predicts the blob's kind from its earlier version. The search delays
// the first byte, so it is left out while the link is too fast for a blob of any kind.
func (dl *download) loadBases(ctx context.Context, zone, sender string) {
	s := &dl.delta
	link, rate := dl.classifyLink(zone)
	if link == fastLink && !dl.dependsOnBlobKind(zone) {
		return
	}
	c := dl.b.findBaseCandidates(dl.digest, cmp.Or(s.repo, oci.RequestRepository(ctx)))
	s.expectedSize = cmp.Or(s.expectedSize, c.Size)
	if link == fastLink && (len(c.Earlier) == 0 || (s.expectedSize > 0 && s.expectedSize < rate)) {
		return
	}
	s.basesLoaded, s.bases = true, dl.b.findBasesInZone(ctx, dl.digest, c, sender)
	if len(s.bases) > 0 && slices.Contains(c.Earlier, s.bases[0].digest) && dl.dependsOnBlobKind(zone) {
		s.kind = dl.b.detectBlobKind(ctx, s.bases[0])
	}
}

// prepareDeltaRequest adds the delta bases to q, or returns the reason for not requesting a delta.
// If the link's speed is unknown or outdated, it requests the blob itself to measure it: first a
// short sample, then the rest (see speedProbeBody).
func (dl *download) prepareDeltaRequest(ctx context.Context, zone string, q *blobRequest) (reason string) {
	dl.loadPartialDelta()
	bases, minSize, reason := dl.deltaBases(ctx, zone, q.node, q.off)
	link, rate := dl.classifyLink(zone)
	needsResample := !dl.waitsForDelta() && !dl.delta.sampled && zone != upstreamID && dl.b.linkLimits.forZone(zone).speed.needsResample(time.Now())
	if len(bases) > 0 && dl.delta.partial.length() == 0 && (link == unknownLink || needsResample) {
		if !dl.delta.sampled {
			dl.delta.sampled = true
			q.end = q.off + speedSampleSize
		}
		return deltaProbing
	}
	q.bases, q.minDeltaSize, q.waitsForDelta = bases, minSize, dl.waitsForDelta()
	q.resumeAt, q.resumePrefix = dl.delta.partial.resumeMarks()
	q.format = dl.chooseDeltaFormat(rate)
	return reason
}

// chooseDeltaFormat returns the format to request over a link of linkRate bytes per second. linkRate is 0
// if only the bytes count, or the link is assumed to be slow. A saved delta keeps its variant of deltaFormat2,
// because the other would restart it.
func (dl *download) chooseDeltaFormat(linkRate int64) deltaFormat {
	switch saved := dl.delta.partial.label.Format; {
	case dl.delta.partial.length() > 0 && (saved == deltaFormat2 || saved == deltaFormat2Fast):
		return saved
	case dl.b.rebuilds.needsFastFormat(linkRate):
		return deltaFormat2Fast
	}
	return deltaFormat2
}

// decodeRemoteBody returns a reader of the blob's bytes for a response from another zone or an upstream. It
// rebuilds the blob from a delta, or wraps a plain body to measure the link's speed or to count why no delta
// was used.
func (dl *download) decodeRemoteBody(ctx context.Context, body sourceBody, resp deltaResponse, q blobRequest) sourceBody {
	switch c := body.(type) {
	case *crossZoneBody:
		c.isDelta = resp.base != ""
		c.isLowPriorityPush = dl.isLowPriority
	case upstreamBody:
		c.isDelta = resp.base != ""
	}
	switch {
	case resp.base != "":
		return dl.newRebuildReader(ctx, body, q.node, resp, q.off)
	case resp.result == deltaProbing, resp.result == deltaFastLink && dl.size-q.off >= minDeltaBlobSize:
		t := speedProbeBody{sourceBody: body, dl: dl, node: q.node}
		if q.end > 0 {
			return &speedSampleBody{speedProbeBody: t}
		}
		return &t
	}
	return dl.countAsWholeLayer(body, q.node, resp.result)
}

// countAsWholeLayer wraps a plain body so that the reason for not using a delta is counted. It
// returns body unchanged if reason is "".
func (dl *download) countAsWholeLayer(body sourceBody, node, reason string) sourceBody {
	if reason == "" {
		return body
	}
	if dl.size < minDeltaBlobSize {
		reason = deltaTooSmall // this reason takes precedence over all others
	}
	return &wholeLayerBody{body, dl, node, reason}
}

// wholeLayerBody is a blob that crosses a link without a delta. It counts the outcome only with the
// last byte, because a failed attempt, as on a full disk, is repeated.
type wholeLayerBody struct {
	sourceBody
	dl     *download
	node   string
	reason string
}

// Read implements io.Reader.
func (w *wholeLayerBody) Read(p []byte) (int, error) {
	n, err := w.sourceBody.Read(p)
	if w.dl.isCompleteAfter(n) {
		zone, _ := w.dl.b.remoteZoneOf(w.node)
		if link, _ := w.dl.classifyLink(zone); link == fastLink && (w.reason == deltaNoBase || w.reason == deltaUnsupported) {
			w.reason = deltaFastLink // this transfer may just have shown that the link is fast
		}
		w.dl.recordDeltaResult(w.node, w.reason)
	}
	return n, err
}

// sanitizeDeltaResult returns result if it is one of the delta results that a sender may report, and
// deltaBroken otherwise. This keeps arbitrary text from peers out of metric labels.
func sanitizeDeltaResult(result string) string {
	words := []string{deltaMade, deltaReused, deltaTooSmall, deltaNoBase, deltaUnknownEncoder, deltaUnreadableBase, deltaBusy, deltaDiskFull, deltaNotWorthIt, deltaUnsupported}
	if slices.Contains(words, result) {
		return result
	}
	return deltaBroken
}

// recordDeltaResult counts how the blob came from another zone, at most once per download.
func (dl *download) recordDeltaResult(node, result string) {
	zone, other := dl.b.remoteZoneOf(node)
	if dl.delta.reported || !other || result == "" {
		return
	}
	dl.delta.reported = true
	dl.b.deltaResults.add(DeltaResult{From: zone, To: dl.b.zone, Result: result})
}

// errSlowLink ends a plain transfer, so that the download requests the rest as a delta.
var errSlowLink = errors.New("the link is thin: a delta is shorter")

// speedProbeBody is a plain blob body on a link that is of unknown speed or was fast. If the link
// turns out to be slow, it fails with errSlowLink, and the download continues with a delta.
type speedProbeBody struct {
	sourceBody
	dl        *download
	node      string
	nextCheck time.Time // when to classify the link next; zero until the first bytes arrive
	decided   bool
}

// Read implements io.Reader.
func (b *speedProbeBody) Read(p []byte) (int, error) {
	if !b.decided && !b.nextCheck.IsZero() && time.Since(b.nextCheck) > 0 {
		zone, _ := b.dl.b.remoteZoneOf(b.node)
		link, rate := b.dl.classifyLink(zone)
		b.decided = link == slowLink
		if link == fastLink { // a fast link may slow down; an unknown one is checked again on the next Read
			b.nextCheck = time.Now().Add(speedProbeInterval)
		}
		if left := b.dl.size - b.dl.position.offset.Load(); link == slowLink && left > max(minDeltaBlobSize, 2*rate) {
			delete(b.dl.tried, b.node) // the same node should serve the delta
			return 0, errSlowLink
		}
	}
	n, err := b.sourceBody.Read(p)
	if err == io.EOF || b.dl.isCompleteAfter(n) {
		b.dl.recordDeltaResult(b.node, deltaFastLink)
	}
	if b.nextCheck.IsZero() && n > 0 {
		b.nextCheck = time.Now().Add(speedProbeInterval)
	}
	return n, err
}

// isCompleteAfter reports whether n more bytes complete the blob.
func (dl *download) isCompleteAfter(n int) bool { return dl.position.offset.Load()+int64(n) == dl.size }

// speedSampleBody is a short range of the blob whose timing reveals a slow link before much data has
// crossed it.
type speedSampleBody struct {
	speedProbeBody
	arrivals arrivalLog
}

// Read implements io.Reader. At the end of the sample it records the link's speed, by which the
// download then decides how to request the rest.
func (b *speedSampleBody) Read(p []byte) (int, error) {
	n, err := b.sourceBody.Read(p[:min(len(p), sampleReadSize)])
	b.arrivals.record(n, time.Now())
	switch {
	case b.dl.isCompleteAfter(n):
		b.dl.recordDeltaResult(b.node, deltaTooSmall)
	case err == io.EOF:
		delete(b.dl.tried, b.node) // the same node should serve the rest
		zone, _ := b.dl.b.remoteZoneOf(b.node)
		speed := &b.dl.b.linkLimits.forZone(zone).speed
		switch rate, known := b.arrivals.peakRate(); {
		case known && rate < b.dl.b.rebuilds.breakEvenLinkRate(compressedBlob): // a sample is too short for higher speeds
			speed.recordCapacity(rate, time.Now())
		case known:
			speed.reset()
		}
	}
	return n, err
}
