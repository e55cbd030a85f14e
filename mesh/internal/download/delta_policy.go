package download

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// A download minimises either bytes or time. It minimises bytes on every link if they are metered. In the background, it
// does so below link.LANRate, and at any speed from a centre beyond the local network. Otherwise it takes a delta only
// where that is faster.

// minProbedBlobSize is the size of the smallest blob for which background work probes a link. The delta of a
// smaller one takes little time even where it is needless.
const minProbedBlobSize = 2 << 20

// refreshLinkAssumptions asks the upstreams whether this download is metered, so that every byte counts, and
// how large its blob is.
func (dl *download) refreshLinkAssumptions() {
	fetch := dl.svc.upstreams.DescribeFetch(dl.digest)
	dl.isMetered = fetch.IsMetered
	dl.isFromRemoteCentre = fetch.IsFromRemoteCentre
	dl.delta.upstreamHasNone = fetch.HasNoDeltas
	dl.delta.isInNewRepository = fetch.IsInNewRepository
	dl.delta.expectedSize = cmp.Or(dl.delta.expectedSize, fetch.Size)
}

// CountsEveryByte reports whether the download wants the smallest delta on any link, whoever waits.
func (dl *download) CountsEveryByte() bool { return dl.svc.alwaysDeltas || dl.isMetered }

// ignoresSpeed reports whether the download wants the smallest delta from zone however fast that link is.
func (dl *download) ignoresSpeed(zone string) bool {
	isForSite := zone == peers.UpstreamID && dl.isFromRemoteCentre
	return dl.CountsEveryByte() || (isForSite && dl.HasTimeToSpare())
}

// FindMinWholeSize returns the size from which a background download from a centre on the local network would take no delta.
// It returns false if the link is too slow for that. It predicts probeLinkInBackground and classifyLink.
func (svc *Service) FindMinWholeSize() (int64, bool) {
	switch svc.links.PredictForBackground(peers.UpstreamID) {
	case link.Fast:
		return 1, true
	case link.Unknown: // few local networks fail the probe
		return minProbedBlobSize, true
	}
	return 0, false
}

// HasTimeToSpare reports whether nothing waits for the download. An owner's repair has no time to spare,
// because the blob lacks a durable copy until it ends, and a drain may wait for it.
func (dl *download) HasTimeToSpare() bool {
	if dl.isImport() {
		return dl.svc.demands.summarize(dl.digest).hasOnlyPatientImporters()
	}
	return link.IsBackground(dl.CurrentCause()) && !peers.ContainsNode(dl.svc.self.Members.Ring().Owners(dl.digest), dl.svc.self.ID)
}

// IsUrgent reports whether the download's delta goes before background work, at both ends. That is independent of how
// small the delta must be: a recall, or a client on a metered link, is urgent and still takes the fewest bytes.
// Any goroutine may call it, and the answer changes as clients come and go.
func (dl *download) IsUrgent() bool {
	return !dl.HasTimeToSpare() || dl.svc.demands.summarize(dl.digest).isRecall()
}

// minimisesBytes reports whether the download would rather wait than take more bytes.
func (dl *download) minimisesBytes() bool { return dl.CountsEveryByte() || dl.HasTimeToSpare() }

// MinDeltaSize returns the size of the smallest blob for which a transfer uses a delta.
func MinDeltaSize(minimisesBytes bool) int64 {
	if minimisesBytes {
		return deltas.MinBlobSize
	}
	return deltas.MinAwaitedBlobSize
}

// classifyLink returns the class of the link to zone for this download, and the speed with which a delta must
// keep up. That is 0 if it is unknown, or if the download minimises bytes.
func (dl *download) classifyLink(zone string) (link.Class, int64) {
	switch {
	case dl.ignoresSpeed(zone):
		return link.Slow, 0
	case !dl.HasTimeToSpare():
		return dl.classifyLinkForClient(zone)
	}
	if class, _ := dl.svc.links.Classify(zone, link.LANRate); class == link.Fast {
		return link.Fast, 0
	}
	return link.Slow, 0
}

// classifyLinkForClient is classifyLink for a download that a client or a push waits for.
func (dl *download) classifyLinkForClient(zone string) (link.Class, int64) {
	threshold := dl.svc.deltas.BreakEvenRate(dl.delta.Kind())
	size := max(dl.size, dl.delta.expectedSize)
	isSmall := size > 0 && size <= link.MaxUncheckedSize
	if isSmall && dl.svc.links.IsPresumedFast(zone, threshold) {
		return link.Fast, threshold
	}
	return dl.svc.links.Classify(zone, threshold)
}

// dependsOnBlobKind reports whether the link to zone may be too fast for the delta of a compressed blob, and
// yet slow enough for that of a raw one.
func (dl *download) dependsOnBlobKind(zone string) bool {
	if dl.minimisesBytes() {
		return false
	}
	compressed, _ := dl.svc.links.Classify(zone, dl.svc.deltas.BreakEvenRate(deltas.CompressedBlob))
	raw, _ := dl.svc.links.Classify(zone, dl.svc.deltas.BreakEvenRate(deltas.RawBlob))
	return compressed != link.Slow && raw != link.Fast
}

// probeLinkInBackground measures the link to sender with ranges of the blob, if a background download needs its speed.
func (dl *download) probeLinkInBackground(ctx context.Context, zone, sender string) {
	size := max(dl.size, dl.delta.expectedSize)
	switch {
	case dl.ignoresSpeed(zone), !dl.HasTimeToSpare():
	case size < minProbedBlobSize, dl.delta.HasSaved():
	case sender == "", sender == peers.UpstreamID && !dl.svc.upstreams.GivesDeltas(ctx, dl.digest):
	default:
		dl.svc.links.ProbeForBackground(ctx, zone, dl.CurrentCause(), size, func(ctx context.Context, n int64) (io.ReadCloser, time.Duration, error) {
			ctx, latency := traceLatency(ctx)
			body, err := dl.openPrefix(ctx, sender, n)
			return body, latency(), err
		})
	}
}

// openPrefix requests the first n bytes of the blob from sender, outside the link's limits and counters.
func (dl *download) openPrefix(ctx context.Context, sender string, n int64) (io.ReadCloser, error) {
	q := blobRequest{node: sender, digest: dl.digest, end: n, isRepair: true, cause: dl.CurrentCause(), durableOnly: true}
	if sender == peers.UpstreamID {
		return dl.svc.fetchUpstreamRange(ctx, q)
	}
	body, _, err := dl.svc.requestBlob(ctx, http.MethodGet, q)
	return body, err
}

// recordLatency notes the round trip that the response to q has shown, unless its sender had to consider a delta first.
func (svc *Service) recordLatency(zone string, q blobRequest, info sourceInfo) {
	if !q.delta.OffersBases() {
		svc.links.Speed(zone).RecordRoundTrip(info.latency)
	}
}
