package mesh

import (
	"context"
	"io"
	"net/http"
	"strconv"
)

// deltaOfferHeader is the header of a PUT by which a node says that it can send a delta instead.
// It has the name of the repository where the blob is being pushed, in quotes: nothing may
// name the blob yet.
const deltaOfferHeader = "Flotilla-Delta-Offer"

// acceptsDeltaOffer reports whether the blob that r offers, without its bytes, is to be fetched
// from the sender, since a delta to what this zone has may do. A link that was idle for long
// is of unknown speed: the download then tries it first.
func (dl *download) acceptsDeltaOffer(r *http.Request) bool {
	zone, cause, other := dl.b.remoteZoneAndCause(r)
	repo, err := strconv.Unquote(r.Header.Get(deltaOfferHeader))
	if !other || err != nil || dl.b.isUnresponsive(callerID(r.Context())) {
		return false
	}
	dl.isPush, dl.isLowPriority = cause == CausePush, r.Header.Get(lowPriorityHeader) != ""
	dl.delta.repo = repo
	bases, _, _ := dl.deltaBases(r.Context(), zone, 0)
	return len(bases) > 0
}

// noDeltaReason returns why the body of r, which follows an offer that was not taken, brings the
// blob as it is; "" where it crosses no link.
func (dl *download) noDeltaReason(ctx context.Context, r *http.Request) string {
	zone, _, other := dl.b.remoteZoneAndCause(r)
	if !other {
		return ""
	}
	repo, err := strconv.Unquote(r.Header.Get(deltaOfferHeader))
	dl.delta.repo = repo
	switch bases, _, why := dl.deltaBases(ctx, zone, 0); {
	case err != nil && (len(bases) > 0 || why == deltaNoBase): // without the repository none may be found
		return deltaUnsupported
	case len(bases) > 0:
		return deltaBroken // this node could not fetch from the sender
	default:
		return why
	}
}

// pullFromOfferer is a download that begins with the node which offered the blob.
type pullFromOfferer struct {
	*download
	offerer string
}

// Next implements Sender.
func (f *pullFromOfferer) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if f.size < 0 {
		f.joinChainAsOrigin(ctx, off)
	}
	if !f.tried[f.offerer] { // at first, and after a trial of the link
		if body, err := f.openFromNode(ctx, blobRequest{node: f.offerer, off: off}); err == nil {
			return f.throttleIfRepair(ctx, body), f.size, nil
		}
	}
	return f.download.Next(ctx, off)
}
