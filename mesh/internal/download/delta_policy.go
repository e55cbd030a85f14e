package download

import (
	"cmp"
	"context"
	"io"
	"net/http"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// A download minimises either bytes or time. It minimises bytes on every link if they are metered, and on
// every link but a LAN while it runs in the background. Otherwise it takes a delta only where that is faster.

// minFloorBlobSize is the size of the smallest blob for which a link's floor is measured. The delta of a
// smaller one takes little time even where it is needless.
const minFloorBlobSize = 2 << 20

// refreshLinkAssumptions asks the upstreams whether this download is metered, so that every byte counts, and
// how large its blob is.
func (dl *download) refreshLinkAssumptions() {
	fetch := dl.svc.upstreams.DescribeFetch(dl.digest)
	dl.isMetered = fetch.IsMetered
	dl.delta.expectedSize = cmp.Or(dl.delta.expectedSize, fetch.Size)
}

// CountsEveryByte reports whether the download wants the smallest delta on any link, whoever waits.
func (dl *download) CountsEveryByte() bool { return dl.svc.alwaysDeltas || dl.isMetered }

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
	case dl.CountsEveryByte():
		return link.Slow, 0
	case !dl.HasTimeToSpare():
		return dl.svc.links.Classify(zone, dl.svc.deltas.BreakEvenRate(dl.delta.Kind()))
	}
	class, _ := dl.svc.links.Classify(zone, link.LANRate)
	floor, _ := dl.svc.links.Speed(zone).Floor(link.ResampleInterval)
	if class == link.Fast || (class == link.Unknown && floor >= link.LANRate) {
		return link.Fast, 0
	}
	return link.Slow, 0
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

// refreshLinkFloor measures the link to sender with ranges of the blob, if a background download knows nothing
// else about its speed.
func (dl *download) refreshLinkFloor(ctx context.Context, zone, sender string) {
	switch class, _ := dl.svc.links.Classify(zone, link.LANRate); {
	case class != link.Unknown, dl.CountsEveryByte(), !dl.HasTimeToSpare():
	case max(dl.size, dl.delta.expectedSize) < minFloorBlobSize, dl.delta.HasSaved():
	case sender == "", sender == peers.UpstreamID && !dl.svc.upstreams.GivesDeltas(ctx, dl.digest):
	default:
		dl.svc.links.Speed(zone).RefreshFloor(ctx, func(ctx context.Context, n int64) error {
			return dl.discardPrefix(ctx, zone, sender, n)
		})
	}
}

// discardPrefix fetches the first n bytes of the blob from sender, and only counts them.
func (dl *download) discardPrefix(ctx context.Context, zone, sender string, n int64) (err error) {
	var body io.ReadCloser
	q := blobRequest{node: sender, digest: dl.digest, end: n, isRepair: true, cause: dl.CurrentCause(), durableOnly: true}
	if sender == peers.UpstreamID {
		body, err = dl.svc.fetchUpstreamRange(ctx, q)
	} else {
		body, _, err = dl.svc.requestBlob(ctx, http.MethodGet, q)
	}
	if err != nil {
		return err
	}
	defer body.Close()
	received, err := io.CopyN(io.Discard, body, n)
	dl.svc.links.CountReceived(zone, q.cause, received)
	return err
}
