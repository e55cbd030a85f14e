package download

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// deltaState is a download's state for receiving its blob as a delta. The download's goroutine owns
// it.
type deltaState struct {
	*deltas.Receiver
	basesLoaded    bool
	bases          []deltas.Base // candidate bases that this zone holds
	expectedSize   int64         // size of the blob according to a manifest or an offer; 0 if unknown
	probe          *link.Probe   // nil until a sample of the link has been requested
	probedZone     string
	takesNoSamples bool // the layer itself measures the link from the upstream, or a sample has failed

	upstreamHasNone   bool // see FetchState.HasNoDeltas
	isInNewRepository bool // see FetchState
	skipsEmptyBase    bool // deltas of such layers have not paid lately
}

// deltaBases returns the bases that this download can offer to a zone, and the smallest remaining
// size for which a delta is worthwhile. Without bases it returns the reason. The reason is "" if
// this download never uses deltas, whatever the link. sender is the node that will be asked, or "" if
// it is the one that waits for the result.
func (dl *download) deltaBases(ctx context.Context, zone, sender string, off int64) (bases []digest.Digest, minSize int64, reason string) {
	svc, s := dl.svc, &dl.delta
	if !dl.storesCopy() || (dl.isImport() && zone != peers.UpstreamID) {
		return nil, 0, ""
	}
	if zone == peers.UpstreamID && s.upstreamHasNone {
		return nil, 0, ""
	}
	if reason := s.DisabledReason(); reason != "" {
		return nil, 0, reason
	}
	if len(svc.suspects.forBlob(dl.digest)) > 0 {
		return nil, 0, deltas.ResultBroken
	}
	minSize = MinDeltaSize(dl.minimisesBytes())
	if !s.basesLoaded && (dl.size < 0 || dl.size-off >= minSize || s.HasSaved()) {
		dl.loadBases(ctx, zone, sender)
	}
	if len(s.bases) > 0 {
		dl.probeLinkInBackground(ctx, zone, sender)
	}
	class, rate := dl.classifyLink(zone)
	// The first bytes of a delta take about a second, so the blob must take longer than that on the
	// link.
	minSize = max(minSize, rate)
	if s.HasSaved() {
		minSize = 0 // however little of the blob is missing, less of its delta is
	}
	switch {
	case class == link.Fast:
		return nil, 0, deltas.ResultFastLink
	case dl.size >= 0 && dl.size-off < minSize:
		return nil, 0, deltas.ResultTooSmall
	}
	s.bases = s.PreferSavedBases(ctx, s.bases)
	if len(s.bases) == 0 {
		return nil, minSize, deltas.ResultNoBase
	}
	offered := s.bases
	if rate >= link.FastRate && !s.HasSaved() { // a long search in vain would take longer than this link
		offered = offered[:min(len(offered), deltas.LeadingBases)]
	}
	return deltas.ListDigests(offered), minSize, ""
}

// loadBases finds the download's bases, and predicts the blob's kind from its earlier version. The search delays
// the first byte, so it is left out while the link is too fast for a blob of any kind.
func (dl *download) loadBases(ctx context.Context, zone, sender string) {
	s := &dl.delta
	class, rate := dl.classifyLink(zone)
	if class == link.Fast && !dl.dependsOnBlobKind(zone) {
		return
	}
	if !dl.mayBeAsLargeAs(MinDeltaSize(dl.minimisesBytes())) {
		return
	}
	isSmall := !dl.mayBeAsLargeAs(deltas.MinAwaitedBlobSize)
	isGuess := isSmall && s.isInNewRepository && !dl.CountsEveryByte() && !s.HasSaved()
	if isGuess && !s.AllowsGuess(s.expectedSize) {
		s.basesLoaded = true
		s.skipsEmptyBase = true
		return
	}

	c := dl.svc.deltas.FindCandidates(dl.digest, dl.read.Repository)
	s.expectedSize = cmp.Or(s.expectedSize, c.Size)
	if class == link.Fast && (len(c.Earlier) == 0 || (s.expectedSize > 0 && s.expectedSize < rate)) {
		return
	}
	if !dl.mayBeAsLargeAs(MinDeltaSize(dl.minimisesBytes())) { // only the search has found the size
		return
	}
	c.Size = s.expectedSize
	s.basesLoaded, s.bases = true, dl.svc.deltas.FindBasesInZone(ctx, dl.digest, c, sender)
	if isGuess && len(s.bases) > 0 {
		s.NoteGuess()
	}
	if len(s.bases) > 0 && slices.Contains(c.Earlier, s.bases[0].Digest) && dl.dependsOnBlobKind(zone) {
		s.PredictKind(ctx, s.bases[0])
	}
}

// prepareDeltaRequest adds the delta bases to q, or returns the reason for not requesting a delta.
// If the link's speed is unknown or outdated, it requests the blob itself to measure it: first the
// samples of a probe, then the rest (see speedProbeBody).
func (dl *download) prepareDeltaRequest(ctx context.Context, zone string, q *blobRequest) (reason string) {
	if dl.storesCopy() {
		dl.delta.LoadSaved()
	}
	bases, minSize, reason := dl.deltaBases(ctx, zone, q.node, q.off)
	class, rate := dl.classifyLink(zone)
	isUncertain := class == link.Unknown || dl.needsResample(zone)
	if len(bases) > 0 && !dl.delta.HasSaved() && isUncertain {
		if size := dl.nextSampleSize(zone); size > 0 {
			q.end = q.off + size
		}
		return deltas.ResultProbing
	}
	// The empty base is no reason to measure the link, because most blobs are compressed already.
	mayUseEmptyBase := reason == deltas.ResultNoBase && dl.mayBeAsLargeAs(minSize) && !dl.delta.skipsEmptyBase
	if class == link.Slow && (len(bases) > 0 || mayUseEmptyBase) {
		bases = deltas.OfferEmptyBase(bases)
	}
	q.delta = dl.delta.NewRequest(bases, minSize, rate)
	return reason
}

// needsResample reports whether the download should check that the link from zone is still slow, or is doing so.
func (dl *download) needsResample(zone string) bool {
	if dl.delta.WaitsForDelta() || dl.delta.takesNoSamples {
		return false
	}
	isProbeOver := dl.delta.probe != nil && dl.delta.probe.NextSize() == 0
	return !isProbeOver && dl.svc.links.Speed(zone).NeedsResample(time.Now())
}

// nextSampleSize returns the size of the next sample of the link from zone, or 0 if the download's probe is over.
func (dl *download) nextSampleSize(zone string) int64 {
	s := &dl.delta
	if s.takesNoSamples {
		return 0
	}
	if s.probe == nil || s.probedZone != zone {
		target := dl.svc.deltas.BreakEvenRate(deltas.CompressedBlob) // speedProbeBody tells higher speeds
		s.probe = dl.svc.links.Speed(zone).NewProbe(target)
		s.probedZone = zone
	}
	return s.probe.NextSize()
}

// mayBeAsLargeAs reports whether the blob has at least size bytes, or no manifest says otherwise.
func (dl *download) mayBeAsLargeAs(size int64) bool {
	return dl.delta.expectedSize == 0 || dl.delta.expectedSize >= size
}

// decodeRemoteBody returns a reader of the blob's bytes for a response from another zone or an upstream. It
// rebuilds the blob from a delta, or wraps a plain body to measure the link's speed or to count why no delta
// was used.
func (dl *download) decodeRemoteBody(ctx context.Context, body link.Body, resp deltas.Response, q blobRequest) link.Body {
	link.DescribeBody(body, resp.IsDelta(), dl.isLowPriority)
	if q.sourceInfo != nil && !q.sourceInfo.isComplete {
		link.MarkAsGrowing(body)
	}
	switch {
	case resp.IsDelta():
		return dl.delta.Rebuild(ctx, body, q.node, resp, dl.delta.bases, q.off, dl.size)
	case resp.Result == deltas.ResultProbing, resp.Result == deltas.ResultFastLink && dl.size-q.off >= deltas.MinAwaitedBlobSize:
		t := speedProbeBody{Body: body, dl: dl, node: q.node}
		if q.end > 0 {
			return &speedSampleBody{speedProbeBody: t, sample: link.NewSample(body)}
		}
		return &t
	}
	return dl.countAsWholeLayer(body, q.node, resp.Result)
}

// countAsWholeLayer wraps a plain body so that the reason for not using a delta is counted. It
// returns body unchanged if reason is "".
func (dl *download) countAsWholeLayer(body link.Body, node, reason string) link.Body {
	if reason == "" {
		return body
	}
	if dl.size < MinDeltaSize(dl.minimisesBytes()) || (reason == deltas.ResultFastLink && dl.size < deltas.MinAwaitedBlobSize) {
		reason = deltas.ResultTooSmall // this reason takes precedence over all others
	}
	return &wholeLayerBody{body, dl, node, reason}
}

// wholeLayerBody is a blob that crosses a link without a delta. It counts the outcome only with the
// last byte, because a failed attempt, as on a full disk, is repeated.
type wholeLayerBody struct {
	link.Body
	dl     *download
	node   string
	reason string
}

// Read implements io.Reader.
func (w *wholeLayerBody) Read(p []byte) (int, error) {
	n, err := w.Body.Read(p)
	if w.dl.isCompleteAfter(n) {
		zone, _ := w.dl.svc.self.RemoteZoneOf(w.node)
		if class, _ := w.dl.classifyLink(zone); class == link.Fast && (w.reason == deltas.ResultNoBase || w.reason == deltas.ResultUnsupported) {
			w.reason = deltas.ResultFastLink // this transfer may just have shown that the link is fast
		}
		w.dl.delta.RecordResult(w.node, w.reason)
	}
	return n, err
}

// errSlowLink ends a plain transfer, so that the download requests the rest as a delta.
var errSlowLink = errors.New("the link is thin: a delta is shorter")

// speedProbeBody is a plain blob body on a link that is of unknown speed or was fast. If the link
// turns out to be slow, it fails with errSlowLink, and the download continues with a delta.
type speedProbeBody struct {
	link.Body
	dl        *download
	node      string
	nextCheck time.Time // when to classify the link next; zero until the first bytes arrive
	decided   bool
}

// Read implements io.Reader.
func (b *speedProbeBody) Read(p []byte) (int, error) {
	if !b.decided && !b.nextCheck.IsZero() && time.Since(b.nextCheck) > 0 {
		zone, _ := b.dl.svc.self.RemoteZoneOf(b.node)
		class, rate := b.dl.classifyLink(zone)
		b.decided = class == link.Slow
		if class == link.Fast { // a fast link may slow down; an unknown one is checked again on the next Read
			b.nextCheck = time.Now().Add(link.SpeedProbeInterval / 10)
		}
		if left := b.dl.size - b.dl.position.offset.Load(); class == link.Slow && left > max(deltas.MinAwaitedBlobSize, 2*rate) {
			b.dl.AllowRetry(b.node) // the same node should serve the delta
			return 0, errSlowLink
		}
	}
	n, err := b.Body.Read(p)
	if err == io.EOF || b.dl.isCompleteAfter(n) {
		b.dl.delta.RecordResult(b.node, deltas.ResultFastLink)
	}
	if b.nextCheck.IsZero() && n > 0 {
		b.nextCheck = time.Now().Add(link.SpeedProbeInterval)
	}
	return n, err
}

// isCompleteAfter reports whether n more bytes complete the blob.
func (dl *download) isCompleteAfter(n int) bool { return dl.position.offset.Load()+int64(n) == dl.size }

// speedSampleBody is a short range of the blob whose timing reveals a slow link before much data has
// crossed it.
type speedSampleBody struct {
	speedProbeBody
	sample *link.Sample // reads from Body
}

// Read implements io.Reader. At the end of the sample the probe judges the link, by which the
// download then decides how to request the rest.
func (b *speedSampleBody) Read(p []byte) (int, error) {
	n, err := b.sample.Read(p)
	switch {
	case b.dl.isCompleteAfter(n):
		b.dl.delta.RecordResult(b.node, deltas.ResultTooSmall)
	case err == io.EOF:
		b.dl.AllowRetry(b.node) // the same node should serve the rest
		b.dl.delta.probe.Judge(b.sample)
	}
	return n, err
}

// previousDeltaSender returns the member that sent the saved part of a delta, or "" if there is no such
// member or it is not worth asking. crossesLink says whether the download is about to ask another zone.
func (dl *download) previousDeltaSender(crossesLink bool) string {
	if !crossesLink || !dl.storesCopy() {
		return ""
	}
	dl.delta.LoadSaved()
	node := dl.delta.SavedSender()
	_, isRemote := dl.svc.self.RemoteZoneOf(node)
	if !isRemote || node == peers.UpstreamID || dl.svc.self.Members.Down(node) || dl.svc.silentZones.HasNode(node) {
		return ""
	}
	return node
}
