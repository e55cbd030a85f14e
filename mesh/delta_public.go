package mesh

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// A mesh that uses this one as its upstream requests blobs on the public port, like any client. It
// offers delta bases with the same headers that members use among themselves.

const (
	// clientWriteTimeout is how long a client may accept no bytes of a delta.
	clientWriteTimeout = time.Minute
	// zoneFetchTimeout is how long a client's delta request waits while this node fetches the blob
	// from its zone.
	zoneFetchTimeout = 10 * time.Second
)

// ServeDelta answers a client's GET of the blob d with a delta, if the client accepts one and one
// can be made. Otherwise it returns false, and the caller must send the blob.
//
// readable reports whether the client may read a blob. Bases that it may not read are ignored
// without a lookup: a delta reveals which parts of its base are in d, and even the reason for no
// delta can reveal that the mesh has the base.
func (b *Blobs) ServeDelta(w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool) bool {
	if b.scratch == nil {
		return false
	}
	bases, minSize, err := parseDeltaRequest(r)
	off, end, rangeErr := parseRange(r.Header.Get("Range"))
	if err != nil || rangeErr != nil || len(bases) == 0 || (end > 0 && end != size) {
		return false
	}
	q := blobRequest{digest: d, off: off, format: negotiateDeltaFormat(r.Header), minDeltaSize: minSize}
	q.parseResumeHeaders(r.Header)
	q.bases = slices.DeleteFunc(bases, func(d digest.Digest) bool { return !readable(d) })
	m, result := b.openDeltaForClient(r.Context(), q, size)
	// Waiting is of no use for a blob that only the caller's Open would bring into this zone.
	if m == nil && (result != deltaBusy || !q.waitsForDelta || len(b.locateInZone(r.Context(), []digest.Digest{d})) == 0) {
		w.Header().Set(deltaResultHeader, result)
		return false
	}
	// The delta depends on this client's bases, so proxies must not cache it.
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Vary", "A-IM, If-None-Match, "+newerFormatsHeader)
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back the keep-alives
	out := deadlineWriter{w, http.NewResponseController(w), clientWriteTimeout}
	if m == nil {
		b.deferDelta(w, r, out, q, size, b.openDeltaForClient)
		return true
	}
	defer b.deltas.release(m)
	b.sendDelta(w, r, out, q, m, result, size)
	return true
}

// openDeltaForClient is openDelta for a client, which may have reached any node of the zone. If only
// another node of the zone has the blob, this node fetches it first.
func (b *Blobs) openDeltaForClient(ctx context.Context, q blobRequest, size int64) (m *cachedDelta, result string) {
	switch {
	case len(q.bases) == 0:
		return nil, deltaNoBase
	case q.isTooSmallForDelta(size):
		return nil, deltaTooSmall
	case !b.local.Has(q.digest) && len(b.locateInZone(ctx, []digest.Digest{q.digest})) > 0:
		ctx, cancel := context.WithTimeout(ctx, zoneFetchTimeout)
		defer cancel()
		if err := b.obtainNow(ctx, q.digest); err != nil {
			return nil, deltaBusy
		}
	}
	return b.openDelta(ctx, q, size)
}
