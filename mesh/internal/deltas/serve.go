package deltas

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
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

// ServeClient answers a client's GET of the blob d with a delta, if the client accepts one and one
// can be made. Otherwise it returns false, and the caller must send the blob.
//
// readable reports whether the client may read a blob. Bases that it may not read are ignored
// without a lookup: a delta reveals which parts of its base are in d, and even the reason for no
// delta can reveal that the mesh has the base.
func (s *Service) ServeClient(w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool) bool {
	if s.scratch == nil {
		return false
	}
	off, end, rangeErr := peers.ParseRange(r.Header.Get("Range"))
	q, err := ParseRequest(r, d, off)
	if err != nil || rangeErr != nil || !q.OffersBases() || (end > 0 && end != size) {
		return false
	}
	q.bases = slices.DeleteFunc(q.bases, func(d digest.Digest) bool { return !readable(d) })
	m, result := s.openDeltaForClient(r.Context(), q, size)
	// Waiting is of no use for a blob that only the caller's Open would bring into this zone.
	if m == nil && (result != ResultBusy || !q.waitsForDelta || len(s.LocateInZone(r.Context(), []digest.Digest{d})) == 0) {
		w.Header().Set(deltaResultHeader, result)
		return false
	}
	// The delta depends on this client's bases, so proxies must not cache it.
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("Vary", "A-IM, If-None-Match, "+newerFormatsHeader)
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back the keep-alives
	out := peers.NewDeadlineWriter(w, clientWriteTimeout)
	if m == nil {
		s.deferDelta(w, r, out, q, size, s.openDeltaForClient)
		return true
	}
	defer s.cache.release(m)
	s.sendDelta(w, r, out, q, m, result, size)
	return true
}

// openDeltaForClient is openDelta for a client, which may have reached any node of the zone. If only
// another node of the zone has the blob, this node fetches it first.
func (s *Service) openDeltaForClient(ctx context.Context, q Request, size int64) (m *cachedDelta, result string) {
	switch {
	case len(q.bases) == 0:
		return nil, ResultNoBase
	case q.isTooSmallForDelta(size):
		return nil, ResultTooSmall
	case !s.local.Has(q.digest) && len(s.LocateInZone(ctx, []digest.Digest{q.digest})) > 0:
		ctx, cancel := context.WithTimeout(ctx, zoneFetchTimeout)
		defer cancel()
		if err := s.transport.Obtain(ctx, q.digest); err != nil {
			return nil, ResultBusy
		}
	}
	return s.openDelta(ctx, q, size)
}

// ServePeer answers a member's request q for a blob of the given size with a delta, if the member accepts one and
// one can be made. Otherwise it returns false, and the caller must send the blob.
func (s *Service) ServePeer(w http.ResponseWriter, r *http.Request, q Request, size int64) bool {
	if !q.OffersBases() || !s.CanSend() {
		return false
	}
	m, result := s.openDelta(r.Context(), q, size)
	if m != nil {
		defer s.cache.release(m)
		sent := s.sendDelta(w, r, s.links.BlobResponseWriter(w, r), q, m, result, size)
		s.self.Stats.Update(func(s *peers.Stats) { s.BytesToPeers += sent })
		return true
	}
	if result == ResultBusy && q.waitsForDelta && s.local.Has(q.digest) { // waiting for a growing copy could form a cycle
		s.deferDelta(w, r, s.links.BlobResponseWriter(w, r), q, size, s.openDelta)
		return true
	}
	w.Header().Set(deltaResultHeader, result)
	return false
}
