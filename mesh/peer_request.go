package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// mayFillHeader allows the gateway to start a download for the requester. The gateway does not send
// it on, so requests cannot loop.
const mayFillHeader = "Flotilla-May-Fill"

// repairHeader marks a transfer that no client waits for. Its value is the Cause.
const repairHeader = "Flotilla-Repair"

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

// unresponsiveTTL is how long a node that did not answer is tried last.
const unresponsiveTTL = 5 * time.Second

// blobRequest is a GET or HEAD request for a blob, from one node to another.
type blobRequest struct {
	node        string
	digest      digest.Digest
	off         int64
	end         int64 // end of the range, exclusive; 0 means the end of the blob
	mayFill     bool  // the receiver may start a download, as the zone's gateway
	isRepair    bool  // no client waits for the bytes
	cause       Cause // cause under which cross-zone bytes are counted
	place       int64 // the requester's place in the chain, or 0
	durableOnly bool  // a growing copy is not acceptable
	mayBeAhead  bool  // see aheadHeader

	partial    schedule.Priority // see partialHeader; Unwanted for a stream
	sourceInfo *sourceInfo       // receives what the response reveals about the node; may be nil

	bases         []digest.Digest // layers that the requester can apply a delta to
	format        deltaFormat     // the delta format that the requester prefers; at the sender, the negotiated one
	minDeltaSize  int64           // send a delta only if at least this many bytes of the blob remain
	resumeAt      deltaOffset     // how much of an interrupted delta the requester has
	resumePrefix  deltaPrefix     // the same for a sender that has another encoding of the delta
	waitsForDelta bool            // the requester would rather wait for a busy sender than get the blob
	deltaResponse *deltaResponse  // receives the response's delta headers; required if bases is set
}

// requestBlob sends q, and returns the body and the size of the whole blob. With HEAD it only checks
// that the node has more than q.off bytes. The response header has a timeout; the caller must detect
// a stalled body. ErrBlobUnknown means that the node lacks the blob, and any other error that it
// cannot serve now.
func (b *Blobs) requestBlob(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	body, size, err := b.requestBlobWithTimeout(ctx, method, q)
	b.lastAsked.Store(q.node, time.Now())
	switch {
	case err == nil:
		b.stats.update(func(s *Stats) { s.FetchServed++ })
	case errors.Is(err, oci.ErrBlobUnknown):
		b.stats.update(func(s *Stats) { s.FetchDenied++ })
	case ctx.Err() == nil:
		b.stats.update(func(s *Stats) { s.FetchFailed++ })
		if answered := (*oci.Error)(nil); !errors.As(err, &answered) {
			b.unresponsive.Store(q.node, time.Now())
		}
	}
	return body, size, err
}

// isUnresponsive reports whether node failed to answer within the last unresponsiveTTL. Gossip takes
// longer to mark a node as down, and meanwhile each blob of an image would wait for its own timeout.
// A node to which the direct link is broken also counts, because a relay costs two links.
func (b *Blobs) isUnresponsive(node string) bool {
	if b.isUnreachable != nil && b.isUnreachable(node) {
		return true
	}
	at, ok := b.unresponsive.Load(node)
	return ok && time.Since(at.(time.Time)) < unresponsiveTTL
}

// mayBlock reports whether the receiver may have to ask other nodes before it can respond. It sends
// keep-alives meanwhile, see startKeepAlive.
func (q blobRequest) mayBlock() bool { return q.mayFill || (q.place > 0 && q.off == 0) }

// needsStream reports whether a client waits for the receiver's copy to grow from its start. A probe after the first
// byte does too, because it is served only once the copy has passed it.
func (q blobRequest) needsStream() bool {
	return !q.isRepair && !q.durableOnly && (q.partial == schedule.Unwanted || (q.off > 0 && !q.mayBeAhead))
}

// lastByte returns the offset of the last requested byte in a blob of the given size.
func (q blobRequest) lastByte(size int64) int64 {
	if q.end > 0 {
		return min(q.end, size) - 1
	}
	return size - 1
}

// requestBlobWithTimeout sends q and waits for the response header. Each "102 Processing" extends
// the timeout, up to Patience.Gateway in total.
func (b *Blobs) requestBlobWithTimeout(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	wait := b.timeouts.Answer
	if _, other := b.remoteZoneOf(q.node); other {
		wait *= 2 // on a busy link the handshake alone may take seconds
	}
	timer := time.AfterFunc(wait, func() { cancel(errNoAnswer) })
	deadline := time.Now().Add(b.timeouts.Gateway)
	alive := func(int, textproto.MIMEHeader) error {
		timer.Reset(min(b.timeouts.Answer, time.Until(deadline)))
		return nil
	}
	traced, latency := traceLatency(ctx)
	resp, err := b.sendBlobRequest(httptrace.WithClientTrace(traced, &httptrace.ClientTrace{Got1xxResponse: alive}), method, q)
	if !timer.Stop() && err == nil { // the timeout fired just as the response arrived
		_ = resp.Body.Close()
		err = errNoAnswer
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
	return &incomingBody{ReadCloser: resp.Body, cancel: cancel, stats: &b.stats}, size, nil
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
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { note(&connectedAt) }, GotFirstResponseByte: func() { note(&answeredAt) }}
	return httptrace.WithClientTrace(ctx, trace), func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return max(0, answeredAt.Sub(connectedAt))
	}
}

// sendBlobRequest encodes q as an HTTP request and sends it. It turns an unsuccessful response into
// an error.
func (b *Blobs) sendBlobRequest(ctx context.Context, method string, q blobRequest) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+q.node+"/blobs/"+q.digest.String(), nil)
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
		setRepositoryHint(ctx, req.Header)
	}
	if q.isRepair {
		req.Header.Set(repairHeader, string(q.cause))
	}
	if q.cause != "" {
		b.setCauseHeader(req.Header, q.node, q.cause)
	}
	if q.place > 0 {
		req.Header.Set(chainPlaceHeader, strconv.FormatInt(q.place, 10))
	}
	if q.durableOnly {
		req.Header.Set(durableOnlyHeader, "1")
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
	q.setDeltaHeaders(req.Header)
	resp, err := b.client.Do(req)
	if err != nil {
		return nil, err
	}
	if len(q.bases) > 0 {
		*q.deltaResponse, err = parseDeltaResponse(resp.Header, resp.StatusCode == http.StatusIMUsed, q.bases)
		if err != nil {
			_ = resp.Body.Close()
			return nil, err
		}
	}
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent && (len(q.bases) == 0 || q.deltaResponse.base == "") {
		defer resp.Body.Close()
		if method == http.MethodHead && resp.StatusCode == http.StatusNotFound && resp.Header.Get(deniedHeader) != "" {
			return nil, oci.ErrBlobUnknown
		}
		return nil, decodePeerError(resp)
	}
	return resp, nil
}

// parseBlobRequest decodes a peer's HTTP request for a blob, as encoded by sendBlobRequest.
func parseBlobRequest(r *http.Request) (q blobRequest, err error) {
	if q.digest, err = oci.ParseDigest(r.PathValue("digest")); err != nil {
		return q, err
	}
	if q.off, q.end, err = parseRange(r.Header.Get("Range")); err != nil {
		return q, err
	}
	if q.place, err = parseChainPlace(r.Header.Get(chainPlaceHeader)); err != nil {
		return q, err
	}
	if q.bases, q.minDeltaSize, err = parseDeltaRequest(r); err != nil {
		return q, err
	}
	q.format = negotiateDeltaFormat(r.Header)
	q.parseResumeHeaders(r.Header)
	q.mayFill = r.Method == http.MethodGet && r.Header.Get(mayFillHeader) != ""
	q.durableOnly = r.Header.Get(durableOnlyHeader) != ""
	q.mayBeAhead = r.Header.Get(aheadHeader) != ""
	q.isRepair, q.cause = parseRepairHeader(r)
	switch kind := r.Header.Get(partialHeader); {
	case kind == "short":
		q.partial = schedule.ShortRead
	case kind != "" || q.mayBeAhead: // older nodes send no partialHeader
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

// parseRepairHeader returns whether r is for a repair, and the cause of its transfer.
func parseRepairHeader(r *http.Request) (repair bool, cause Cause) {
	switch Cause(r.Header.Get(repairHeader)) {
	case "":
		return false, CausePull
	case CauseRebalance:
		return true, CauseRebalance
	}
	return true, CauseRepair
}

// parseRange parses the two forms of Range header that nodes use, "bytes=N-" and "bytes=N-M". The
// returned end is exclusive, and 0 for an open range.
func parseRange(s string) (off, end int64, err error) {
	if s == "" {
		return 0, 0, nil
	}
	digits, ok := strings.CutPrefix(s, "bytes=")
	from, last, both := strings.Cut(digits, "-")
	first, err := strconv.ParseUint(from, 10, 63)
	if !ok || !both || err != nil {
		return 0, 0, oci.ErrUnsupported.Because("range %.40q", s)
	}
	if last == "" {
		return int64(first), 0, nil
	}
	final, err := strconv.ParseUint(last, 10, 62)
	if err != nil || final < first {
		return 0, 0, oci.ErrUnsupported.Because("range %.40q", s)
	}
	return int64(first), int64(final) + 1, nil
}
