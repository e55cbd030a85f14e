package mesh

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// Other meshes, for which this one is an upstream, ask for blobs at the public port, as any
// client does. They name the bases of a delta with the headers that nodes use among
// themselves.

const (
	// clientWriteTimeout is how long a client may take no byte of a delta.
	clientWriteTimeout = time.Minute
	// zoneFetchTimeout is how long a client waits for the blob to come here from a neighbour.
	zoneFetchTimeout = 10 * time.Second
)

// ServeDelta answers a client's GET of d, which has so many bytes, with a delta where the
// client takes one and there is one. Else it returns false, and the blob itself is to follow.
//
// readable says whether the client could get a blob as well. A delta shows what of its base
// is in d, and why there is none may show that the mesh has the base. So nothing else that
// the client names is looked for.
func (b *Blobs) ServeDelta(w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool) bool {
	if b.scratch == nil {
		return false
	}
	bases, minSize, err := parseDeltaRequest(r)
	off, end, rangeErr := parseRange(r.Header.Get("Range"))
	if err != nil || rangeErr != nil || len(bases) == 0 || end > 0 && end != size {
		return false
	}
	q := blobRequest{digest: d, off: off, minDeltaSize: minSize, resumeAt: parseDeltaOffset(r.Header.Get(deltaOffsetHeader))}
	q.bases = slices.DeleteFunc(bases, func(d digest.Digest) bool { return !readable(d) })
	m, result := b.openDeltaForClient(r.Context(), q, size)
	if m == nil {
		w.Header().Set(deltaResultHeader, result)
		return false
	}
	defer b.deltas.release(m)
	// It is of use to nobody but this client.
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Vary", "A-IM, If-None-Match")
	b.sendDelta(w, r, deadlineWriter{w, http.NewResponseController(w), clientWriteTimeout}, q, m, result, size)
	return true
}

// openDeltaForClient is openDelta for a client, who may ask any node of the zone.
func (b *Blobs) openDeltaForClient(ctx context.Context, q blobRequest, size int64) (m *cachedDelta, result string) {
	switch {
	case len(q.bases) == 0:
		return nil, deltaNoBase
	case size-q.off < max(minDeltaBlobSize, q.minDeltaSize):
		return nil, deltaTooSmall
	case !b.local.Has(q.digest) && len(b.locateInZone(ctx, []digest.Digest{q.digest})) > 0:
		ctx, cancel := context.WithTimeout(ctx, zoneFetchTimeout)
		defer cancel()
		if err := b.local.ObtainFrom(ctx, q.digest, b.newDownload(q.digest, true)); err != nil {
			return nil, deltaBusy
		}
	}
	return b.openDelta(ctx, q, size)
}
