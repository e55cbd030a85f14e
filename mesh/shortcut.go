package mesh

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// deltaState is what a download knows about deltas of its blob. It belongs to the
// download's goroutine.
type deltaState struct {
	repo           string // where the blob is being pushed, "" where something names it
	basesLoaded    bool
	bases          []deltaBase  // in this zone
	partial        partialDelta // of the delta that came last
	sampled        bool         // the first bytes have shown what they could of the link
	emptyAttempts  int          // how often in a row one ended early and brought nothing new
	disabledReason string       // why the blob crosses as it is, once that is decided
	reported       bool         // how it crossed
}

// partialDelta is what came of a delta: after a break the link brings only the rest.
type partialDelta struct {
	base  digest.Digest
	node  string
	id    string
	bytes *spool // nil where there is nothing
}

// resumeOffset returns where the delta is to go on.
func (k partialDelta) resumeOffset() deltaOffset {
	if k.bytes == nil {
		return deltaOffset{}
	}
	return deltaOffset{k.id, k.bytes.length()}
}

// resumableFrom returns the member that can continue the delta, or "".
func (k partialDelta) resumableFrom() string {
	if k.resumeOffset().offset == 0 || k.node == upstreamID {
		return ""
	}
	return k.node
}

// discard gives the space back.
func (k *partialDelta) discard() {
	if k.bytes != nil {
		k.bytes.close()
	}
	*k = partialDelta{}
}

// deltaResponse is what a node says about a body, besides how large the blob is.
type deltaResponse struct {
	base   digest.Digest // the body is a delta from it; "" where it is the blob
	offset deltaOffset   // where in the delta it begins
	result string        // the delta came about, or why there is none
}

// deltaBases returns the bases of a delta that this download would take from a zone, and how
// long a blob has to be for it; or why it takes none. Neither is there where the blob
// would not be made from a delta whatever the link.
func (dl *download) deltaBases(ctx context.Context, zone string, off int64) (bases []digest.Digest, minSize int64, reason string) {
	b, s := dl.b, &dl.delta
	if !dl.storesCopy || dl.isImport && zone != upstreamID {
		return nil, 0, ""
	}
	link, rate := b.classifyLink(zone)
	// Making a delta takes about a second until the first bytes are there.
	minSize = max(minDeltaBlobSize, rate)
	switch {
	case b.relatives == nil || b.scratch == nil:
		return nil, 0, deltaUnsupported
	case s.disabledReason != "":
		return nil, 0, s.disabledReason
	case len(b.suspects.forBlob(dl.digest)) > 0:
		return nil, 0, deltaBroken
	case link == fastLink:
		return nil, 0, deltaFastLink
	case dl.size >= 0 && dl.size-off < minSize:
		return nil, 0, deltaTooSmall
	}
	if !s.basesLoaded {
		s.basesLoaded, s.bases = true, b.findBasesInZone(ctx, dl.digest, s.repo)
	}
	if len(s.bases) == 0 {
		return nil, 0, deltaNoBase
	}
	for _, from := range s.bases {
		bases = append(bases, from.digest)
	}
	if i := slices.Index(bases, s.partial.base); i > 0 {
		bases[0], bases[i] = bases[i], bases[0]
	}
	return bases, minSize, ""
}

// prepareDeltaRequest has q name the bases of a delta, where this download takes one; else it returns
// why not. A link of which nothing is known is tried with the blob itself: with a sample, and
// then with the rest, see trial.
func (dl *download) prepareDeltaRequest(ctx context.Context, zone string, q *blobRequest) (reason string) {
	bases, minSize, reason := dl.deltaBases(ctx, zone, q.off)
	link, _ := dl.b.classifyLink(zone)
	needsResample := !dl.b.alwaysDeltas && !dl.delta.sampled && zone != upstreamID && dl.b.linkLimits.forZone(zone).speed.needsResample(time.Now())
	if len(bases) > 0 && (link == unknownLink || needsResample) {
		if !dl.delta.sampled {
			dl.delta.sampled = true
			q.end = q.off + speedSampleSize
		}
		return deltaProbing
	}
	q.bases, q.minDeltaSize, q.resumeAt = bases, minSize, dl.delta.partial.resumeOffset()
	return reason
}

// decodeRemoteBody returns the bytes of the blob from a body of another zone, or from outside, that
// comes over line.
func (dl *download) decodeRemoteBody(ctx context.Context, body sourceBody, resp deltaResponse, q blobRequest) sourceBody {
	switch c := body.(type) {
	case *crossZoneBody:
		c.isDelta, c.isLowPriorityPush = resp.base != "", dl.isLowPriority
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

// countAsWholeLayer returns a body that brings the blob as it is, and has the reason counted, if there is one.
func (dl *download) countAsWholeLayer(body sourceBody, node, reason string) sourceBody {
	if reason == "" {
		return body
	}
	if dl.size < minDeltaBlobSize {
		reason = deltaTooSmall // whatever else there is
	}
	return &wholeLayerBody{body, dl, node, reason}
}

// wholeLayerBody is a blob that crosses as it is. It counts with its last byte: an attempt that
// fails, as on a full disk, is repeated.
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
		if link, _ := w.dl.b.classifyLink(zone); link == fastLink && (w.reason == deltaNoBase || w.reason == deltaUnsupported) {
			w.reason = deltaFastLink // as this layer may just have shown
		}
		w.dl.recordDeltaResult(w.node, w.reason)
	}
	return n, err
}

// sanitizeDeltaResult returns a word of another node for how a layer crossed, if it is one.
func sanitizeDeltaResult(result string) string {
	words := []string{deltaMade, deltaReused, deltaTooSmall, deltaNoBase, deltaUnknownEncoder, deltaBusy, deltaDiskFull, deltaNotWorthIt, deltaUnsupported}
	if slices.Contains(words, result) {
		return result
	}
	return deltaBroken
}

// recordDeltaResult counts how the blob crossed, once.
func (dl *download) recordDeltaResult(node, result string) {
	zone, other := dl.b.remoteZoneOf(node)
	if dl.delta.reported || !other || result == "" {
		return
	}
	dl.delta.reported = true
	dl.b.deltaResults.add(DeltaResult{From: zone, To: dl.b.zone, Result: result})
}

var errSlowLink = errors.New("the link is thin: a delta is shorter")

// speedProbeBody is a blob that comes over a link of which nothing is known, or that was quick. If
// that turns out to be thin, the download goes on with a delta.
type speedProbeBody struct {
	sourceBody
	dl        *download
	node      string
	nextCheck time.Time // when to look at the link; zero until the first bytes came
	decided   bool
}

// Read implements io.Reader.
func (t *speedProbeBody) Read(p []byte) (int, error) {
	if !t.decided && !t.nextCheck.IsZero() && time.Since(t.nextCheck) > 0 {
		zone, _ := t.dl.b.remoteZoneOf(t.node)
		link, rate := t.dl.b.classifyLink(zone)
		t.decided = link == slowLink
		if link == fastLink { // it may become slower; where nothing is known, the next bytes may tell
			t.nextCheck = time.Now().Add(speedProbeInterval)
		}
		if left := t.dl.size - t.dl.position.offset.Load(); link == slowLink && left > max(minDeltaBlobSize, 2*rate) {
			delete(t.dl.tried, t.node) // it is to serve the delta
			return 0, errSlowLink
		}
	}
	n, err := t.sourceBody.Read(p)
	if err == io.EOF || t.dl.isCompleteAfter(n) {
		t.dl.recordDeltaResult(t.node, deltaFastLink)
	}
	if t.nextCheck.IsZero() && n > 0 {
		t.nextCheck = time.Now().Add(speedProbeInterval)
	}
	return n, err
}

// isCompleteAfter reports whether n more bytes are the last of the blob.
func (dl *download) isCompleteAfter(n int) bool { return dl.position.offset.Load()+int64(n) == dl.size }

// speedSampleBody is the beginning of a trial, which shows a thin link before much has crossed it.
type speedSampleBody struct {
	speedProbeBody
	arrivals arrivalLog
}

// Read implements io.Reader. At the end the download asks for the rest, as it now sees fit.
func (t *speedSampleBody) Read(p []byte) (int, error) {
	n, err := t.sourceBody.Read(p[:min(len(p), sampleReadSize)])
	t.arrivals.record(n, time.Now())
	switch {
	case t.dl.isCompleteAfter(n):
		t.dl.recordDeltaResult(t.node, deltaTooSmall)
	case err == io.EOF:
		delete(t.dl.tried, t.node) // it is to serve the rest
		zone, _ := t.dl.b.remoteZoneOf(t.node)
		speed := &t.dl.b.linkLimits.forZone(zone).speed
		switch rate, known := t.arrivals.peakRate(); {
		case known && rate < t.dl.b.rebuilds.breakEvenLinkRate():
			speed.recordCapacity(rate, time.Now())
		case known:
			speed.reset()
		}
	}
	return n, err
}
