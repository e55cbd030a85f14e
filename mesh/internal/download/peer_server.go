package download

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// Routes returns the handlers of the peer API that belong to downloads, by their patterns.
func (svc *Service) Routes() map[string]func(http.ResponseWriter, *http.Request) error {
	return map[string]func(http.ResponseWriter, *http.Request) error{
		"GET /blobs/{digest}":           svc.serveBlob, // also matches HEAD
		"GET /blobs/{digest}/object":    svc.serveObject,
		"POST /blobs/{digest}/line":     svc.serveProgressReport,
		"POST /blobs/{digest}/plan":     svc.serveReport,
		"POST /blobs/{digest}/check":    svc.serveSizeCheck,
		"POST /blobs/{digest}/mismatch": svc.serveMismatchNotice,
	}
}

// serveBlob sends a blob, a range of the blob or a delta to a peer. It serves a complete copy, or a growing
// copy that already extends past the requested offset. It starts a download only for a node of this zone that
// considers this node the gateway.
func (svc *Service) serveBlob(w http.ResponseWriter, r *http.Request) error {
	q, err := parseBlobRequest(r)
	if err != nil {
		return err
	}
	if f := svc.demands.summarize(q.digest).fetcher; f != nil && q.partial != schedule.Unwanted && f.isFedBy(peers.UpstreamID) {
		q.mayBeAhead = true // an upstream waits for no member, so even a probe may wait for it
	}
	want := svc.applyPeerPriority(r, q)
	if q.mayFill && q.partial == schedule.Unwanted { // before the download starts, which would else find no reader
		defer svc.demands.add(q.digest, new(*want))()
	}
	stopKeepAlive := svc.startKeepAlive(w, q)
	f, size, err := svc.openForPeer(r.Context(), q)
	stopKeepAlive()
	if err != nil {
		if q.needsStream() && q.off > 0 { // it will ask again, once this copy has passed its own
			svc.demands.update(q.digest, func(all *blobDemands) { all.awaitedUntil = time.Now().Add(quietDelay(svc.self.Timeouts)) })
		}
		return err
	}
	if q.partial != schedule.Unwanted {
		svc.reconciler.NoteRangeRead(q.digest, size)
	}
	if !svc.local.IsGrowing(f) {
		w.Header().Set(durableOnlyHeader, "1")
	} else if r.Method == http.MethodGet {
		// Bytes that wait for the verification cross the hops of a chain one after another. The next node verifies the
		// blob too, so only the last byte waits.
		if q.place > 0 {
			svc.local.AllowRanges(f)
		}
		f = svc.holdDemand(f, size, q.digest, want, svc.demands.add(q.digest, want), nil) // the peer asks again by itself
	}
	// Closing f unblocks a Read that waits for the copy to grow.
	stopClosing := context.AfterFunc(r.Context(), func() { _ = f.Close() })
	defer func() {
		if stopClosing() {
			_ = f.Close()
		}
	}()
	if err := q.checkOffset(size); err != nil {
		return err
	}
	if svc.deltas.ServePeer(w, r, q.delta, size) {
		return nil
	}
	if _, err := f.Seek(q.off, io.SeekStart); err != nil {
		return err
	}
	svc.sendRange(w, r, q, f, size)
	return nil
}

// sendRange answers q with the bytes of f, which is at q.off in a blob of the given size. After the header, only a short
// body can signal an error.
func (svc *Service) sendRange(w http.ResponseWriter, r *http.Request, q blobRequest, f io.Reader, size int64) (sent int64) {
	status := http.StatusOK
	length := q.lastByte(size) + 1 - q.off
	if q.off > 0 || q.end > 0 {
		status = http.StatusPartialContent
		w.Header().Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", q.off, q.lastByte(size), size))
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.FormatInt(length, 10))
	w.WriteHeader(status)
	if r.Method == http.MethodHead {
		return 0
	}
	_ = http.NewResponseController(w).Flush() // the requester learns the size even if no byte is here yet
	if q.place > 0 {
		svc.chains.relays.Add(1)
		defer svc.chains.relays.Add(-1)
	}
	sent, err := svc.copyBuffered(svc.links.BlobResponseWriter(w, r), f, length)
	svc.self.Stats.Update(func(s *peers.Stats) { s.BytesToPeers += sent })
	if err != nil {
		svc.self.Log.Debug("a peer did not get all of a blob",
			"digest", q.digest, "offset", q.off, "sent", sent, "error", err, "request", oci.RequestID(r.Context()))
	}
	return sent
}

// applyPeerPriority passes the priority of a peer's request on to this node's download of the blob, and returns the
// peer's demand.
func (svc *Service) applyPeerPriority(r *http.Request, q blobRequest) *demand {
	want := &demand{priority: schedule.LongRead, isReader: true, peer: peer.Caller(r.Context())}
	if q.partial != schedule.Unwanted && q.end > 0 {
		want.ranges = oci.RangeSet{{Start: q.off, End: q.end}}
		want.priority = q.partial
	}
	if q.isRepair {
		want.priority = schedule.Background
	}
	if r.Method == http.MethodHead && q.off == 0 && q.partial == schedule.Unwanted { // see announcePriority
		svc.demands.setPeerPriority(q.digest, want.peer, want.priority)
	}
	if q.needsStream() {
		svc.unthrottle(q.digest)
	}
	return want
}

// startKeepAlive sends "102 Processing" periodically until stop is called, if the request may block. This
// lets the requester tell a busy node from a frozen process.
func (svc *Service) startKeepAlive(w http.ResponseWriter, q blobRequest) (stop func()) {
	if !q.mayBlock() {
		return func() {}
	}
	over := make(chan struct{})
	var telling sync.WaitGroup
	telling.Go(func() {
		tick := time.NewTicker(svc.self.Timeouts.Answer / 2)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				w.WriteHeader(http.StatusProcessing)
			case <-over:
				return
			}
		}
	})
	return func() {
		close(over)
		telling.Wait()
	}
}

// openForPeer opens the blob that a peer requests: a durable copy, else a growing one, else a new
// download if the request allows that.
func (svc *Service) openForPeer(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, error) {
	if q.place > 0 && q.off == 0 && q.needsStream() && !q.mayFill {
		svc.awaitLayerForNeighbour(ctx, q.digest)
	}
	f, size, err := svc.openLocal(ctx, q.digest, q.toRead())
	if err == nil || !errors.Is(err, oci.ErrBlobUnknown) || q.durableOnly {
		return f, size, err
	}
	if svc.isStranded(q.digest) { // the requester would get a part of the blob, and then hang too
		return nil, 0, err
	}
	if f, size, ok := svc.openAheadForPeer(ctx, q); ok {
		return f, size, nil
	}
	if f, size, ok := svc.openGrowingCopy(ctx, q); ok {
		return f, size, nil
	}
	if !q.mayFill || q.off > 0 {
		return nil, 0, err
	}
	svc.self.Stats.Update(func(s *peers.Stats) { s.GatewayFills++ })
	if f, size, err = svc.downloadAsZoneHead(ctx, q); err == nil {
		return f, size, nil
	}
	svc.self.Log.Debug("no copy for a node of this zone", "digest", q.digest, "error", err, "request", oci.RequestID(ctx))
	// The requester goes on to search the other nodes itself. From this node it needs only a clear
	// answer to whether the blob is here.
	return svc.openLocal(ctx, q.digest, q.toRead())
}

// copyBuffered copies exactly n bytes from f to w through a large pooled buffer.
func (svc *Service) copyBuffered(w io.Writer, f io.Reader, n int64) (int64, error) {
	buf := svc.buffers.Get().(*[peers.CopyBufferSize]byte)
	defer svc.buffers.Put(buf)
	sent, err := io.CopyBuffer(w, struct{ io.Reader }{io.LimitReader(f, n)}, buf[:])
	if err == nil && sent < n {
		err = io.ErrUnexpectedEOF
	}
	return sent, err
}
