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
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// mayFillHeader is the header by which a client's node allows its gateway to start
// a download. No node passes it on, so nothing loops.
const mayFillHeader = "Flotilla-May-Fill"

// repairHeader is the header that tells a repair from a download that a client
// waits for.
const repairHeader = "Flotilla-Repair"

// chainPlaceHeader is the header by which a node that has nothing of a blob yet says its
// place in the chain: a node before it lets it wait for the first byte.
const chainPlaceHeader = "Flotilla-Place"

// durableOnlyHeader is the header by which a node asks for a whole copy: it waits for nobody.
const durableOnlyHeader = "Flotilla-Durable"

// unresponsiveTTL is how long a node that gave no answer is asked last.
const unresponsiveTTL = 5 * time.Second

// blobRequest is what one node asks another about a blob.
type blobRequest struct {
	node        string
	digest      digest.Digest
	off         int64
	end         int64 // 0 for that of the blob
	mayFill     bool  // it may start a download
	isRepair    bool  // no client waits
	cause       Cause // what its bytes are for
	place       int64 // of the asker in the chain, if it has one
	durableOnly bool  // no copy that grows will do

	bases         []digest.Digest // a delta from one of them will do
	minDeltaSize  int64           // where the blob is this long
	resumeAt      deltaOffset     // of which so much is here
	deltaResponse *deltaResponse  // nil, or where the node's words about that go
}

// requestBlob asks one node for a blob, or (HEAD) whether it has more of it than off.
// The wait for the answer's header has a bound, the body has none: silence is
// the business of its reader. A node that lacks the blob is
// ErrBlobUnknown, everything else means that it cannot serve now.
func (b *Blobs) requestBlob(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	body, size, err := b.requestBlobWithTimeout(ctx, method, q)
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

// isUnresponsive reports whether a node gave no answer just now. Gossip needs longer to
// see that it is down, and an image is many blobs.
func (b *Blobs) isUnresponsive(node string) bool {
	at, ok := b.unresponsive.Load(node)
	return ok && time.Since(at.(time.Time)) < unresponsiveTTL
}

// mayBlock reports whether the node that is asked may have to ask others first. It shows
// meanwhile that it is alive, see stayAlive.
func (q blobRequest) mayBlock() bool { return q.mayFill || q.place > 0 && q.off == 0 }

// lastByte is the last byte asked for, of a blob of this size.
func (q blobRequest) lastByte(size int64) int64 {
	if q.end > 0 {
		return min(q.end, size) - 1
	}
	return size - 1
}

func (b *Blobs) requestBlobWithTimeout(ctx context.Context, method string, q blobRequest) (io.ReadCloser, int64, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	wait := b.timeouts.Answer
	if _, other := b.remoteZoneOf(q.node); other {
		wait *= 2 // a busy link may need seconds for a handshake alone
	}
	timer := time.AfterFunc(wait, func() { cancel(errNoAnswer) })
	deadline := time.Now().Add(b.timeouts.Gateway)
	alive := func(int, textproto.MIMEHeader) error {
		timer.Reset(min(b.timeouts.Answer, time.Until(deadline)))
		return nil
	}
	resp, err := b.sendBlobRequest(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: alive}), method, q)
	if !timer.Stop() && err == nil { // cancelled under the response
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
	return &incomingBody{ReadCloser: resp.Body, cancel: cancel, stats: &b.stats}, size, nil
}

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

// parseBlobRequest reads what sendQuestion wrote.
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
	q.resumeAt = parseDeltaOffset(r.Header.Get(deltaOffsetHeader))
	q.mayFill = r.Method == http.MethodGet && r.Header.Get(mayFillHeader) != ""
	q.durableOnly = r.Header.Get(durableOnlyHeader) != ""
	q.isRepair, q.cause = parseRepairHeader(r)
	return q, nil
}

// parseChainPlace reads the place in the chain of the node that asks, 0 where it has none.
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

// parseRepairHeader reads whether bytes are for a repair, and for which kind of it.
func parseRepairHeader(r *http.Request) (repair bool, cause Cause) {
	switch Cause(r.Header.Get(repairHeader)) {
	case "":
		return false, CausePull
	case CauseRebalance:
		return true, CauseRebalance
	}
	return true, CauseRepair
}

// parseRange reads the forms of range that nodes ask each other for: all from
// off on, and, with an end, the bytes before that.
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
