package deltas

import (
	"context"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// A mesh that uses this one as its upstream requests blobs on the public port, like any client. It
// offers delta bases with the same headers that members use among themselves.

const (
	// clientWriteTimeout is how long a client may accept no bytes of a delta.
	clientWriteTimeout = time.Minute
	// maxFetchedBaseRatio is how many times larger than its blob a base may be for a sender to fetch it from another zone.
	// The whole base crosses the link between the zones, while the delta saves at most the size of the blob.
	maxFetchedBaseRatio = 4
)

// exchange is a request for a delta, with what differs between members and clients.
type exchange struct {
	Request
	size int64 // of the blob
	w    http.ResponseWriter
	r    *http.Request
	// open opens the blob while this node lacks it.
	open oci.BlobOpener
	// mayFetchBase lets the sender fetch a base from another zone.
	mayFetchBase bool
	// isForClient has the result counted here. A member counts it itself.
	isForClient bool
	// beginBody is called before the header of a delta or a deferral, and returns the writer for its body.
	beginBody func() io.Writer
}

// ServeClient answers a client's GET of the blob d with a delta, if the client accepts one and one
// can be made. Otherwise it returns false, and the caller must send the blob. If this node lacks the blob,
// open fetches it. If open is nil, the other members are asked.
//
// readable reports whether the client may read a blob. Bases that it may not read are ignored
// without a lookup: a delta reveals which parts of its base are in d, and even the reason for no
// delta can reveal that the mesh has the base.
func (s *Service) ServeClient(
	w http.ResponseWriter, r *http.Request, d digest.Digest, size int64, readable func(digest.Digest) bool, open oci.BlobOpener,
) bool {
	if s.scratch == nil {
		return false
	}
	off, end, rangeErr := peers.ParseRange(r.Header.Get("Range"))
	q, err := ParseRequest(r, d, off)
	if err != nil || rangeErr != nil || !q.OffersBases() || (end > 0 && end != size) {
		return false
	}
	q.bases = slices.DeleteFunc(q.bases, func(d digest.Digest) bool { return !readable(d) })
	// A client may reach any zone, whereas a member asks the nodes that hold its layers.
	x := exchange{Request: q, size: size, w: w, r: r, open: open, mayFetchBase: s.self.HasOtherZones()}
	x.isForClient = true
	if x.open == nil {
		x.open = s.openerFromMembers(d)
	}
	x.beginBody = func() io.Writer {
		// The delta depends on this client's bases, so proxies must not cache it.
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Vary", "A-IM, If-None-Match, "+formatsHeader)
		w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back the keep-alives
		return peers.NewDeadlineWriter(w, clientWriteTimeout)
	}
	_, isServed := s.serve(x)
	return isServed
}

func (s *Service) openerFromMembers(d digest.Digest) oci.BlobOpener {
	return func(ctx context.Context, read oci.Read) (io.ReadCloser, error) {
		return s.transport.OpenAnywhere(ctx, d, read)
	}
}

// ServePeer answers a member's request q for a blob of the given size with a delta, if the member accepts one and
// one can be made. Otherwise it returns false, and the caller must send the blob. The caller has the blob open, and a
// growing copy is ahead of the member's, so no two members wait for each other.
func (s *Service) ServePeer(w http.ResponseWriter, r *http.Request, q Request, size int64) bool {
	if !q.OffersBases() || !s.CanSend() {
		return false
	}
	sent, isServed := s.serve(exchange{
		Request: q, size: size, w: w, r: r,
		open: func(ctx context.Context, _ oci.Read) (io.ReadCloser, error) {
			return s.transport.OpenGrowing(ctx, q.digest)
		},
		beginBody: func() io.Writer { return s.links.BlobResponseWriter(w, r) },
	})
	s.self.Stats.Update(func(s *peers.Stats) { s.BytesToPeers += sent })
	return isServed
}

// serve answers x with a delta or a deferral, and returns the bytes of the delta that it has sent. If it does neither, it
// sets the reason in the response's header. This is the one place where a sender decides whether a requester waits.
func (s *Service) serve(x exchange) (sent int64, isServed bool) {
	ctx := x.r.Context()
	isDeferred, result := s.awaitInputs(ctx, x)
	if isDeferred {
		return 0, true
	}
	if result == "" {
		var m *cachedDelta
		if m, result = s.openDelta(ctx, x.Request, x.size); m != nil {
			defer s.cache.release(m)
			defer s.countResult(x, m, result)
			return s.sendDelta(x.w, x.r, x.beginBody(), x.Request, m, result, x.size), true
		}
		if result == ResultBusy && x.waitsForDelta {
			s.deferDelta(x, s.cache.readProgress, func() int { return 0 }, func(ctx context.Context) error {
				s.awaitRoomInQueue(ctx, x.Request, x.size)
				return nil
			})
			return 0, true
		}
	}
	s.countResult(x, nil, result)
	x.w.Header().Set(deltaResultHeader, result)
	return 0, false
}

// awaitInputs waits until this node has the blob of x, and its zone the best base. It may defer the request for that.
// Otherwise it returns the result that rules out a delta, or "".
func (s *Service) awaitInputs(ctx context.Context, x exchange) (isDeferred bool, result string) {
	switch {
	case len(x.bases) == 0:
		return false, ResultNoBase
	case x.isTooSmallForDelta(x.size):
		return false, ResultTooSmall
	}
	s.holdInputs(ctx, x.Request)
	remoteBase := s.findRemoteBase(ctx, x)
	if !s.local.Has(x.digest) {
		usable := s.LocateInZone(ctx, x.bases)
		hasLayerBase := remoteBase != "" || slices.ContainsFunc(usable, func(from Base) bool { return !from.isEmpty() })
		if !hasLayerBase && len(usable) == 0 {
			return false, ResultNoBase
		}
		switch s.awaitBlob(ctx, x, x.digest, x.open, hasLayerBase) {
		case deferRequest:
			return true, ""
		case skipWait:
			return false, ResultBusy
		case skipEmptyBase:
			return false, ResultNoBase
		case hasArrived:
		}
	}
	if remoteBase != "" { // without it, another base may do
		return s.awaitBlob(ctx, x, remoteBase, s.openerFromMembers(remoteBase), true) == deferRequest, ""
	}
	return false, ""
}

// findRemoteBase returns the best base of x if it is worth fetching from the bucket or another zone, and otherwise "".
func (s *Service) findRemoteBase(ctx context.Context, x exchange) digest.Digest {
	best := x.bases[:1]
	if s.isInZoneBucket(ctx, best[0]) && len(s.LocateInZone(ctx, best)) == 0 { // it crosses no link
		return best[0]
	}
	if !x.mayFetchBase || !x.waitsForDelta || len(s.LocateInZone(ctx, best)) > 0 {
		return ""
	}
	if s.transport.LookUpSizes(best)[0] > maxFetchedBaseRatio*x.size || !s.transport.HasProvenCopy(ctx, best[0]) {
		return ""
	}
	return best[0]
}

// awaitBlob fetches the blob d, which the delta of x needs. If it returns deferRequest, it has answered x.
func (s *Service) awaitBlob(ctx context.Context, x exchange, d digest.Digest, open oci.BlobOpener, hasLayerBase bool) waitDecision {
	read := oci.Read{IsPatient: x.waitsForDelta, IsUrgent: x.waitsForDelta && x.isUrgent}
	a := s.startArrival(ctx, d, read, open)
	defer a.close()
	decision := a.decideWait(ctx, x.Request, hasLayerBase)
	if decision == deferRequest {
		var progress atomic.Int64
		readDepth := func() int { return min(s.waitDepths.get(d)+1, maxWaitDepth) }
		s.deferDelta(x, progress.Load, readDepth, func(ctx context.Context) error { return a.await(ctx, &progress) })
	}
	return decision
}

// holdInputs keeps the saved ones among the blob and the leading bases of q in the cache until ctx ends. In a small
// cache, they would otherwise displace each other.
func (s *Service) holdInputs(ctx context.Context, q Request) {
	for _, d := range append([]digest.Digest{q.digest}, q.bases[:min(len(q.bases), LeadingBases)]...) {
		if s.isInZoneBucket(ctx, d) {
			s.holdInCache(ctx, d)
		}
	}
}
