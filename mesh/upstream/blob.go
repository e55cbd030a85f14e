package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// HeadBlob returns the size of a blob in the repository, or -1 if the registry does not report it.
// It does not download the blob.
func (r *Registry) HeadBlob(ctx context.Context, repository string, d digest.Digest) (int64, error) {
	q, err := r.newBlobRequest(repository, d)
	if err != nil {
		return 0, err
	}
	if r.refusesBlobHead.Load() {
		return r.blobSizeByGet(ctx, q)
	}
	head := q
	head.method = http.MethodHead
	resp, err := r.doWithAnonymousFallback(ctx, head)
	if shouldRetryHeadAsGet(err) {
		size, err := r.blobSizeByGet(ctx, q)
		r.refusesBlobHead.Store(err == nil)
		return size, err
	}
	// A pull-through cache such as Harbor's may fetch a blob only for a GET, and deny it until then.
	if errors.Is(err, oci.ErrBlobUnknown) && !r.detector.isMesh.Load() {
		if size, err := r.blobSizeByGet(ctx, q); err == nil {
			return size, nil
		}
	}
	if err != nil {
		return 0, err
	}
	drainAndClose(resp)
	if resp.ContentLength >= 0 {
		return resp.ContentLength, nil
	}
	if size, err := r.blobSizeByGet(ctx, q); err == nil {
		return size, nil
	}
	return -1, nil // the HEAD has already shown that the blob exists
}

// shouldRetryHeadAsGet reports whether a GET may succeed where a HEAD failed with err. Amazon ECR Public
// answers 401 to every HEAD for a blob, and some storage signs its URLs only for GET.
func shouldRetryHeadAsGet(err error) bool {
	switch statusCode(err) {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusMethodNotAllowed, http.StatusPreconditionFailed, http.StatusNotImplemented:
		return !IsRefusedLogin(err) && !isFromTokenServer(err)
	}
	return false
}

// blobSizeByGet requests the first byte of a blob, because the Content-Range has the total size. It
// returns -1 if the response does not report the size.
func (r *Registry) blobSizeByGet(ctx context.Context, q request) (int64, error) {
	q.byteRange = "bytes=0-0"
	resp, err := r.doWithAnonymousFallback(ctx, q)
	if statusCode(err) == http.StatusRequestedRangeNotSatisfiable { // the blob may be empty
		q.byteRange = ""
		resp, err = r.doWithAnonymousFallback(ctx, q)
	}
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	contentRange := resp.Header.Get("Content-Range")
	if resp.StatusCode != http.StatusPartialContent {
		return resp.ContentLength, nil
	}
	_, size, err := parseContentRange(contentRange)
	if err != nil || strings.HasSuffix(contentRange, "*") {
		return -1, nil
	}
	return size, nil
}

// Blob opens a blob at the given offset. It returns the size of the whole blob, or -1 if the
// registry does not report it. The bytes are not verified, and the caller must close the body.
//
// A caller that knows the size from a manifest should trust it and pass it in blob.Size, because
// some registries serve only ranges that have an end. Zero means unknown.
//
// If the body fails or ends early, call Blob again with the offset reached. Each call starts at the
// registry, so no expired token or signed storage URL is reused.
func (r *Registry) Blob(ctx context.Context, repository string, blob oci.Descriptor, off int64) (io.ReadCloser, int64, error) {
	content, size, _, err := r.Delta(ctx, repository, blob, off, nil, nil)
	return content, size, err
}

// Delta is like Blob, but also accepts a delta (RFC 3229) as described by deltaHeader. That header
// is sent only to a registry that is a mesh. The body is a delta if the returned header has IM, and
// the blob otherwise.
//
// If the registry ignores Range, skipped is called with the number of bytes discarded before the
// offset, even if Delta then fails. skipped may be nil.
func (r *Registry) Delta(ctx context.Context, repository string, blob oci.Descriptor, off int64, deltaHeader http.Header, skipped func(int64)) (content io.ReadCloser, size int64, header http.Header, err error) {
	q, err := r.newBlobRequest(repository, blob.Digest)
	if err != nil {
		return nil, 0, nil, err
	}
	if len(deltaHeader) > 0 && r.IsMesh(ctx) {
		q.deltaHeader = deltaHeader
	}
	if off > 0 {
		q.byteRange = fmt.Sprintf("bytes=%d-", off)
	}
	if off > 0 && off < blob.Size {
		q.byteRange += strconv.FormatInt(blob.Size-1, 10)
	}
	q.transfer = queue.Request{Kind: queue.Blob, Size: cmp.Or(blob.Size, queue.UnknownSize)}
	resp, err := r.doDeltaRequest(ctx, q)
	if s := statusCode(err); len(q.deltaHeader) > 0 && s >= 300 && s < 500 && errors.Is(err, oci.ErrUnavailable) {
		q.deltaHeader = nil // a proxy may have rejected the delta headers
		resp, err = r.doWithAnonymousFallback(ctx, q)
	}
	if off > 0 && statusCode(err) == http.StatusRequestedRangeNotSatisfiable {
		q.byteRange = ""
		resp, err = r.doWithAnonymousFallback(ctx, q)
	}
	if err != nil {
		return nil, 0, nil, err
	}
	content = resp.Body
	if isDelta(resp) {
		if size, err = strconv.ParseInt(resp.Header.Get(oci.SizeHeader), 10, 64); err == nil && size <= off {
			err = fmt.Errorf("a delta to a blob of %d bytes, asked for those from %d on", size, off)
		}
	} else {
		resp.Header.Del("IM")
		size, err = seekToOffset(resp, off, skipped)
	}
	if err != nil {
		_ = content.Close()
		return nil, 0, nil, r.badResponseError(err)
	}
	return content, size, resp.Header, nil
}

// doDeltaRequest sends q, whose deltaHeader may have several values for one header. nginx answers 400 to a
// repeated If-None-Match, so after a 400 the values are joined into one line, as they always are if
// Config.IsCurrentMesh is set.
func (r *Registry) doDeltaRequest(ctx context.Context, q request) (*http.Response, error) {
	folded := http.Header{}
	isRepeated := false
	for name, values := range q.deltaHeader {
		folded[name] = []string{strings.Join(values, ", ")}
		isRepeated = isRepeated || len(values) > 1
	}
	if !r.cfg.IsCurrentMesh && !r.refusesRepeatedHeaders.Load() {
		if resp, err := r.doWithAnonymousFallback(ctx, q); !isRepeated || statusCode(err) != http.StatusBadRequest {
			return resp, err
		}
	}
	q.deltaHeader = folded
	resp, err := r.doWithAnonymousFallback(ctx, q)
	if err == nil {
		r.refusesRepeatedHeaders.Store(true)
	}
	return resp, err
}

// minUnsharedRange is the length in bytes from which a range from another mesh is worth a connection of its own.
const minUnsharedRange = 64 << 10

// Range opens the bytes of a blob from off up to end. It fails if the registry sends any other range.
// The bytes are not verified, and the caller must close the body.
func (r *Registry) Range(ctx context.Context, repository string, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	q, err := r.newBlobRequest(repository, d)
	if err != nil {
		return nil, err
	}
	q.byteRange = fmt.Sprintf("bytes=%d-%d", off, end-1)
	q.transfer = queue.Request{Kind: queue.Range}
	if r.detector.isMesh.Load() && end-off >= minUnsharedRange {
		ctx = WithOwnConnection(ctx)
	}
	resp, err := r.doWithAnonymousFallback(ctx, q)
	if err != nil {
		return nil, err
	}
	start, _, err := parseContentRange(resp.Header.Get("Content-Range"))
	if err == nil && (resp.StatusCode != http.StatusPartialContent || start != off) {
		err = fmt.Errorf("status %d and the bytes from %d on, asked for those from %d on", resp.StatusCode, start, off)
	}
	if err != nil {
		_ = resp.Body.Close()
		return nil, r.badResponseError(err)
	}
	return resp.Body, nil
}

func (r *Registry) newBlobRequest(repository string, d digest.Digest) (request, error) {
	if _, err := oci.ParseDigest(d.String()); err != nil {
		return request{}, err
	}
	return r.newRequest(repository, "blobs", d.String(), oci.ErrBlobUnknown)
}

// seekToOffset advances the response body to the byte at off, and returns the size of the whole
// blob. If the server ignored Range, the bytes before off are read and discarded.
func seekToOffset(resp *http.Response, off int64, skipped func(int64)) (size int64, err error) {
	start, size := int64(0), resp.ContentLength
	if resp.StatusCode == http.StatusPartialContent {
		if start, size, err = parseContentRange(resp.Header.Get("Content-Range")); err != nil {
			return 0, err
		}
	}
	if start > off || (size >= 0 && (size < off || (size == off && off > 0))) {
		return 0, fmt.Errorf("asked for the bytes from %d on, got those from %d of %d", off, start, size)
	}
	n, err := skipBytes(resp.Body, off-start)
	if n > 0 && skipped != nil {
		skipped(n)
	}
	if err != nil {
		return 0, fmt.Errorf("skip to the offset: %w", err)
	}
	return size, nil
}

// parseContentRange parses a value such as "bytes 5-9/10". If the total is "*", it returns the end
// of the range as the size, because downloads only request ranges that reach the end of the blob.
func parseContentRange(s string) (start, size int64, err error) {
	text, ok := strings.CutPrefix(s, "bytes ")
	span, whole, slash := strings.Cut(text, "/")
	first, last, dash := strings.Cut(span, "-")
	start, err1 := strconv.ParseInt(first, 10, 64)
	end, err2 := strconv.ParseInt(last, 10, 64)
	size, err3 := strconv.ParseInt(whole, 10, 64)
	if whole == "*" {
		size = end + 1
		err3 = nil
	}
	if !ok || !slash || !dash || err1 != nil || err2 != nil || err3 != nil || start < 0 || end < start || size <= end {
		return 0, 0, fmt.Errorf("unreadable Content-Range %.100q", s)
	}
	return start, size, nil
}
