package download

import (
	"context"
	"io"
	"net/http"
	"strconv"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// parseDeltaOffer returns the repository in the peers.DeltaOfferHeader of r, and whether r has that header.
func parseDeltaOffer(r *http.Request) (repo string, isOffered bool) {
	repo, err := strconv.Unquote(r.Header.Get(peers.DeltaOfferHeader))
	return repo, err == nil
}

// chooseSourceForOffer returns the node from which this one should pull the blob that the empty PUT r offers: a holder in
// this zone, or the sender, for a delta. It returns "" if the sender should send the bytes.
func (dl *download) chooseSourceForOffer(r *http.Request) string {
	sender := peer.Caller(r.Context())
	if !dl.svc.isRemote(sender) {
		return ""
	}
	size, _ := strconv.ParseInt(r.Header.Get(oci.SizeHeader), 10, 64) // 0 means unknown
	dl.delta.expectedSize = max(size, 0)
	if holder, isFound := dl.findHolderInZone(r.Context(), size); isFound {
		return holder
	}
	if dl.acceptsDeltaOffer(r) {
		return sender
	}
	return ""
}

// acceptsDeltaOffer reports whether this node should pull a blob from the sender of r, an empty PUT that
// offers the blob as a delta. It should if this zone has a base for the delta. After a long idle period the
// link's speed is unknown, and the download measures it first.
func (dl *download) acceptsDeltaOffer(r *http.Request) bool {
	zone, _, other := dl.svc.links.RemoteZoneAndCause(r)
	_, isOffered := parseDeltaOffer(r)
	if !other || !isOffered || dl.svc.peers.IsUnresponsive(peer.Caller(r.Context())) {
		return false
	}
	bases, _, _ := dl.deltaBases(r.Context(), zone, "", 0)
	return len(bases) > 0
}

// noDeltaReason returns why the PUT r carries the whole blob instead of a delta. It returns "" if
// the sender is in this zone.
func (dl *download) noDeltaReason(ctx context.Context, r *http.Request) string {
	zone, _, other := dl.svc.links.RemoteZoneAndCause(r)
	if !other {
		return ""
	}
	_, isOffered := parseDeltaOffer(r)
	switch bases, _, why := dl.deltaBases(ctx, zone, "", 0); {
	case !isOffered && (len(bases) > 0 || why == deltas.ResultNoBase): // the sender offered no delta, and without its repository bases may be missed
		return deltas.ResultUnsupported
	case len(bases) > 0:
		return deltas.ResultBroken // there is a base, but this node could not pull from the sender
	default:
		return why
	}
}

// offeredDownload is a download that begins at the result of chooseSourceForOffer.
type offeredDownload struct {
	*download
	firstSource string
}

// Next implements Sender.
func (f *offeredDownload) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if f.size < 0 {
		f.joinChainAsOrigin(ctx, off)
	}
	if body, err := f.continueWithRanges(ctx, off); body != nil || err != nil {
		return body, f.size, err
	}
	if !f.tried[f.firstSource] { // true at the start, and again after a speed probe
		if body, err := f.openFromNode(ctx, blobRequest{node: f.firstSource, off: off}); err == nil {
			f.svc.deltas.NoteLayer(f.digest, f.size)
			return f.throttleInBackground(ctx, body), f.size, nil
		}
	}
	return f.openStream(ctx, off)
}
