package download

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// mayFillHeader allows the gateway to start a download for the requester. The gateway does not send
// it on, so requests cannot loop.
const mayFillHeader = "Flotilla-May-Fill"

// chainPlaceHeader carries the requester's place in the chain. A node with an earlier place lets a
// requester that has no bytes wait for the first one.
const chainPlaceHeader = "Flotilla-Place"

// durableOnlyHeader requests a complete copy, so that the requester never waits for another
// download. On a response, it says that the copy is complete.
const durableOnlyHeader = "Flotilla-Durable"

// aheadHeader requests a range that the receiver's growing copy may lack. The receiver fetches it as for a
// client, so that only one node of a chain uses the link.
const aheadHeader = "Flotilla-Ahead"

// partialHeader says that the requester wants only ranges, so the receiver need not hurry with the rest of the blob.
// Its value is "short" or "long", see schedule.Priority.
const partialHeader = "Flotilla-Partial"

// blobRequest is a GET or HEAD request for a blob, from one node to another.
type blobRequest struct {
	node        string
	digest      digest.Digest
	off         int64
	end         int64      // end of the range, exclusive; 0 means the end of the blob
	mayFill     bool       // the receiver may start a download, as the zone's gateway
	isRepair    bool       // no client waits for the bytes
	cause       link.Cause // cause under which cross-zone bytes are counted
	place       int64      // the requester's place in the chain, or 0
	durableOnly bool       // a growing copy is not acceptable
	mayBeAhead  bool       // see aheadHeader
	isPassive   bool       // see passiveReadHeader
	isForObject bool       // the receiver reads the bucket instead of its copy, see serveObject
	repo        string     // see repositoryHintHeader
	reason      string     // the decision that has chosen node, for the log; "" for a search among the members

	partial    schedule.Priority // see partialHeader; Unwanted for a stream
	sourceInfo *sourceInfo       // receives what the response reveals about the node; may be nil

	delta         deltas.Request   // the zero value asks for the blob itself
	deltaResponse *deltas.Response // receives the response's delta headers; required if delta offers bases
}

// requestBlob sends q, and returns the body and the size of the whole blob. With HEAD it only checks
// that the node has more than q.off bytes. The response header has a timeout; the caller must detect
// a stalled body. ErrBlobUnknown means that the node lacks the blob, and any other error that it
// cannot serve now.
func (svc *Service) requestBlob(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	body, size, err := svc.requestBlobWithTimeout(ctx, method, q)
	switch {
	case err == nil:
		svc.self.Stats.Update(func(s *peers.Stats) { s.FetchServed++ })
	case errors.Is(err, oci.ErrBlobUnknown):
		svc.self.Stats.Update(func(s *peers.Stats) { s.FetchDenied++ })
	case ctx.Err() == nil:
		svc.self.Stats.Update(func(s *peers.Stats) { s.FetchFailed++ })
		if answered := (*oci.Error)(nil); !errors.As(err, &answered) {
			svc.peers.MarkUnresponsive(q.node)
		}
	}
	return body, size, err
}

// mayBlock reports whether the receiver may have to ask other nodes before it can respond. It sends
// keep-alives meanwhile, see startKeepAlive.
func (q blobRequest) mayBlock() bool { return q.mayFill || (q.place > 0 && q.off == 0) }

// needsStream reports whether a client waits for the receiver's copy to grow from its start. A probe after the first
// byte does too, because it is served only once the copy has passed it.
func (q blobRequest) needsStream() bool {
	return !q.isRepair && !q.durableOnly && (q.partial == schedule.Unwanted || (q.off > 0 && !q.mayBeAhead))
}

// toRead returns the read for which the receiver opens or downloads the blob.
func (q blobRequest) toRead() oci.Read {
	read := oci.Read{Repository: q.repo, IsPassive: q.isPassive}
	if q.partial != schedule.Unwanted {
		read.Partial = &oci.PartialRead{}
	}
	return read
}

// lastByte returns the offset of the last requested byte in a blob of the given size.
func (q blobRequest) lastByte(size int64) int64 {
	if q.end > 0 {
		return min(q.end, size) - 1
	}
	return size - 1
}

// checkOffset refuses a range that starts after a blob of the given size.
func (q blobRequest) checkOffset(size int64) error {
	if q.off >= size && q.off > 0 {
		return oci.ErrSizeInvalid.Because("the blob has only %d bytes", size)
	}
	return nil
}

// requestBlobWithTimeout sends q and waits for the response header. Each "102 Processing" extends
// the timeout, up to Patience.Gateway in total.
func (svc *Service) requestBlobWithTimeout(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	wait := svc.self.Timeouts.Answer
	if _, other := svc.self.RemoteZoneOf(q.node); other {
		wait *= 2 // on a busy link the handshake alone may take seconds
	}
	timer := time.AfterFunc(wait, func() { cancel(peers.ErrNoAnswer) })
	deadline := time.Now().Add(svc.self.Timeouts.Gateway)
	alive := func(int, textproto.MIMEHeader) error {
		timer.Reset(min(svc.self.Timeouts.Answer, time.Until(deadline)))
		return nil
	}
	traced, latency := traceLatency(ctx)
	resp, err := svc.sendBlobRequest(httptrace.WithClientTrace(traced, &httptrace.ClientTrace{Got1xxResponse: alive}), method, q)
	if !timer.Stop() && err == nil { // the timeout fired just as the response arrived
		_ = resp.Body.Close()
		err = peers.ErrNoAnswer
	}
	var size int64
	if err == nil {
		if size, err = parseBlobSize(resp, q); err != nil || method == http.MethodHead {
			_ = resp.Body.Close()
		}
	}
	if err != nil || method == http.MethodHead {
		if cause := context.Cause(ctx); err != nil && cause != nil {
			err = cause
		}
		cancel(nil)
		return nil, size, err
	}
	if q.sourceInfo != nil {
		*q.sourceInfo = sourceInfo{isComplete: resp.Header.Get(durableOnlyHeader) != "", latency: latency()}
	}
	return &incomingBody{ReadCloser: resp.Body, cancel: cancel, stats: &svc.self.Stats}, size, nil
}

// traceLatency returns a context for HTTP requests, and a function that returns how long the last of them waited for
// its response, without the time to connect.
func traceLatency(ctx context.Context) (context.Context, func() time.Duration) {
	var mu sync.Mutex
	var connectedAt, answeredAt time.Time
	note := func(at *time.Time) {
		mu.Lock()
		defer mu.Unlock()
		*at = time.Now()
	}
	trace := &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { note(&connectedAt) }, GotFirstResponseByte: func() { note(&answeredAt) },
	}
	return httptrace.WithClientTrace(ctx, trace), func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return max(0, answeredAt.Sub(connectedAt))
	}
}

// sendBlobRequest encodes q as an HTTP request and sends it. It turns an unsuccessful response into
// an error.
func (svc *Service) sendBlobRequest(ctx context.Context, method string, q blobRequest) (*http.Response, error) {
	url := "https://" + q.node + "/blobs/" + q.digest.String()
	if q.isForObject {
		url += "/object"
	}
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return nil, err
	}
	switch {
	case q.end > 0:
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", q.off, q.end-1))
	case q.off > 0:
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", q.off))
	}
	if q.mayFill {
		req.Header.Set(mayFillHeader, "1")
	}
	if q.mayFill && q.repo != "" {
		req.Header.Set(repositoryHintHeader, q.repo)
	}
	if q.isRepair {
		req.Header.Set(peers.RepairHeader, string(q.cause))
	}
	if q.cause != "" {
		svc.links.SetCauseHeader(req.Header, q.node, q.cause)
	}
	if q.place > 0 {
		req.Header.Set(chainPlaceHeader, strconv.FormatInt(q.place, 10))
	}
	if q.durableOnly {
		req.Header.Set(durableOnlyHeader, "1")
	}
	if q.isPassive {
		req.Header.Set(passiveReadHeader, "1")
	}
	if q.mayBeAhead {
		req.Header.Set(aheadHeader, "1")
	}
	switch q.partial {
	case schedule.ShortRead:
		req.Header.Set(partialHeader, "short")
	case schedule.LongRead, schedule.Background:
		req.Header.Set(partialHeader, "long")
	}
	q.delta.SetHeaders(req.Header)
	resp, err := svc.peers.Do(req)
	if err != nil {
		return nil, err
	}
	if q.delta.OffersBases() {
		*q.deltaResponse, err = q.delta.ParseResponse(resp.Header, resp.StatusCode == http.StatusIMUsed)
		if err != nil {
			_ = resp.Body.Close()
			return nil, err
		}
	}
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent &&
		(!q.delta.OffersBases() || !q.deltaResponse.IsDelta()) {
		defer resp.Body.Close()
		if method == http.MethodHead && resp.StatusCode == http.StatusNotFound && resp.Header.Get(peers.DeniedHeader) != "" {
			return nil, oci.ErrBlobUnknown
		}
		return nil, peers.DecodeError(resp)
	}
	return resp, nil
}

// parseBlobRequest decodes a peer's HTTP request for a blob, as encoded by sendBlobRequest.
func parseBlobRequest(r *http.Request) (q blobRequest, err error) {
	if q.digest, err = oci.ParseDigest(r.PathValue("digest")); err != nil {
		return q, err
	}
	if q.off, q.end, err = peers.ParseRange(r.Header.Get("Range")); err != nil {
		return q, err
	}
	if q.place, err = parseChainPlace(r.Header.Get(chainPlaceHeader)); err != nil {
		return q, err
	}
	if q.delta, err = deltas.ParseRequest(r, q.digest, q.off); err != nil {
		return q, err
	}
	q.mayFill = r.Method == http.MethodGet && r.Header.Get(mayFillHeader) != ""
	q.durableOnly = r.Header.Get(durableOnlyHeader) != ""
	q.isPassive = r.Header.Get(passiveReadHeader) != ""
	q.repo = r.Header.Get(repositoryHintHeader)
	q.mayBeAhead = r.Header.Get(aheadHeader) != ""
	q.isRepair, q.cause = ParseRepairHeader(r)
	switch kind := r.Header.Get(partialHeader); {
	case kind == "short":
		q.partial = schedule.ShortRead
	case kind != "" || q.mayBeAhead:
		q.partial = schedule.LongRead
	}
	return q, nil
}

// parseChainPlace parses a chainPlaceHeader. An empty value means no place, and returns 0.
func parseChainPlace(s string) (int64, error) {
	if s == "" {
		return 0, nil
	}
	place, err := strconv.ParseInt(s, 10, 64)
	if err != nil || place <= 0 {
		return 0, oci.ErrUnsupported.Because("place %.40q", s)
	}
	return place, nil
}

// ParseRepairHeader returns whether r is for a repair, and the cause of its transfer.
func ParseRepairHeader(r *http.Request) (repair bool, cause link.Cause) {
	switch link.Cause(r.Header.Get(peers.RepairHeader)) {
	case "":
		return false, link.CausePull
	case link.CauseRebalance:
		return true, link.CauseRebalance
	}
	return true, link.CauseRepair
}

// parseBlobSize returns the size of the whole blob from the response to q. It fails if the response
// covers another range than requested.
func parseBlobSize(resp *http.Response, q blobRequest) (int64, error) {
	if resp.StatusCode == http.StatusIMUsed {
		size, err := strconv.ParseInt(resp.Header.Get(oci.SizeHeader), 10, 64)
		if err != nil || size <= q.off {
			return 0, fmt.Errorf("the answer is a delta to a blob of %.40q bytes", resp.Header.Get(oci.SizeHeader))
		}
		return size, nil
	}
	if q.off == 0 && q.end == 0 {
		if resp.StatusCode != http.StatusOK || resp.ContentLength < 0 {
			return 0, errors.New("the answer does not say how large the blob is")
		}
		return resp.ContentLength, nil
	}
	var from, to, size int64
	got := resp.Header.Get("Content-Range")
	_, err := fmt.Sscanf(got, "bytes %d-%d/%d", &from, &to, &size)
	if err != nil || from != q.off || to != q.lastByte(size) || (size <= q.off && q.off > 0) {
		return 0, fmt.Errorf("the answer serves %q instead of the bytes from %d on", got, q.off)
	}
	return size, nil
}

// incomingBody is the body of a peer's blob response. It counts the bytes received.
type incomingBody struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
	stats  *peers.Counters
}

func (i *incomingBody) Read(p []byte) (int, error) {
	n, err := i.ReadCloser.Read(p)
	i.stats.Update(func(s *peers.Stats) { s.BytesFromPeers += int64(n) })
	return n, err
}

// Close implements io.Closer. It unblocks a pending Read.
func (i *incomingBody) Close() error {
	i.cancel(nil)
	return i.ReadCloser.Close()
}

// passiveReadHeader carries oci.Read.IsPassive.
const passiveReadHeader = "Flotilla-Passive"

// repositoryHintHeader carries oci.Read.Repository to a node that may download the blob for the
// requester.
const repositoryHintHeader = "Flotilla-Repository"
