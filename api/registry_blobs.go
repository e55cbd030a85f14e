package api

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// getBlob handles GET and HEAD of a blob (end-2). It looks up the repository's link first, so a blob that
// exists only in another repository is unknown. HEAD normally does not open the blob, but reports it as
// unknown if all nodes that hold it are down, so that a pushing client uploads it again.
func (s *server) getBlob(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(mux.Vars(r)["digest"])
	if err != nil {
		return err
	}
	repo, open := mux.Vars(r)["name"], s.Blobs.OpenFor
	var link metadata.Blob
	if s.isMirrored(repo) { // a mirrored repository has the blobs that its manifests refer to, even without links
		link.Size, err = s.Mirror.Blob(r.Context(), repo, d)
		open = func(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
			return s.Mirror.Open(ctx, repo, d, read)
		}
	} else {
		link, err = s.Catalog.Blob(r.Context(), repo, d)
	}
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	if r.Method == http.MethodHead {
		if link.Stale { // the link may expire before a manifest uses it, so make the client upload again
			return oci.ErrBlobUnknown
		}
		if s.needsLinkForPush(repo, d) { // a pushing client will skip the upload, so verify that the content exists
			content, size, err := s.Blobs.OpenSized(r.Context(), d, link.Size, s.Blobs.Open)
			if err != nil {
				return err
			}
			_ = content.Close()
			link.Size = size
		} else if !s.isMirrored(repo) || s.Mirror.Pushes(repo) == nil {
			if err := s.requireLiveCopy(r.Context(), d); err != nil {
				return err
			}
		}
		return serveHeadFromSize(w, r, d, link.Size)
	}
	// A delta bypasses Mirror.Open and its check of the blob's origin. So a mirrored blob gets no
	// bases unless it passes the check for a base itself.
	allowsDelta := sync.OnceValue(func() bool { return !s.isMirrored(repo) || s.Mirror.HasHere(r.Context(), repo, d) })
	readable := func(base digest.Digest) bool { return allowsDelta() && s.mayUseAsDeltaBase(r, repo, base) }
	blob := oci.Descriptor{Digest: d, Size: link.Size}
	read := describeRead(r, repo, blob.Size)
	read.IsPassive = s.isMirrored(repo) && s.isFromScanRobot(r)
	isServed, wasOpened, err := s.serveDelta(w, r, blob, read, readable, open)
	if isServed || err != nil {
		return err
	}
	read.IsRepeated = wasOpened
	content, err := s.openForResponse(r.Context(), blob, read, open)
	if err != nil {
		return err
	}
	defer content.Close()
	if r.Header.Get("Range") == "" {
		// Ollama versions before 2026 expect a redirect and fail without this header. Other clients
		// ignore it in a 200 response.
		w.Header().Set("Location", r.URL.Path)
	}
	_, isFile := content.(syscall.Conn)
	if !isFile { // its first byte may take long
		w = headerFlusher{w}
	}
	if !isFile && s.isMirrored(repo) {
		// This tells a mesh that the upstream, and not the link, may set the speed of the response.
		w.Header().Set("Flotilla-Growing", "1")
	}
	return serveContent(w, r, d, content)
}

// openForFunc opens a blob for a reader that says what it wants.
type openForFunc = func(context.Context, digest.Digest, oci.Read) (io.ReadSeekCloser, int64, error)

// openBlob passes read to open, and checks the size of the content.
func (s *server) openBlob(ctx context.Context, blob oci.Descriptor, read oci.Read, open openForFunc) (io.ReadSeekCloser, error) {
	openForRead := func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
		return open(ctx, d, read)
	}
	content, _, err := s.Blobs.OpenSized(ctx, blob.Digest, blob.Size, openForRead)
	return content, err
}

// serveDelta answers r with a delta if it can. A delta needs the whole blob, so it may call open. An error of that is
// the answer, as it would be without a delta: the client then asks for a delta again, and a failing upstream is asked once.
func (s *server) serveDelta(
	w http.ResponseWriter, r *http.Request, blob oci.Descriptor, read oci.Read, readable func(digest.Digest) bool, open openForFunc,
) (isServed, wasOpened bool, openErr error) {
	if r.Header["A-Im"] == nil {
		return false, false, nil
	}
	openWhole := func(ctx context.Context, forDelta oci.Read) (io.ReadCloser, error) {
		whole := oci.Read{Repository: read.Repository, IsPassive: read.IsPassive, IsPatient: forDelta.IsPatient, IsUrgent: forDelta.IsUrgent}
		content, err := s.openBlob(ctx, blob, whole, open)
		wasOpened = err == nil
		if ctx.Err() == nil { // otherwise Deltas has stopped waiting
			openErr = err
		}
		return content, err
	}
	if s.Deltas(w, r, blob.Digest, blob.Size, readable, openWhole) {
		return true, wasOpened, nil
	}
	return false, wasOpened, openErr
}

// deleteBlob handles DELETE of a blob (end-10). It removes only this repository's link.
func (s *server) deleteBlob(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(mux.Vars(r)["digest"])
	if err != nil {
		return err
	}
	repo := mux.Vars(r)["name"]
	if err := s.Admin.Deleter.CheckUnlisted(r.Context(), repo, oci.Reference{Digest: d}, s.isFromAdmin(r)); err != nil {
		return err
	}
	if err := s.checkNoImmutableParent(r.Context(), repo, d); err != nil {
		return err
	}
	everywhere, err := s.Catalog.DeleteBlob(contextWithActor(r), repo, d)
	if err != nil {
		return err
	}
	s.markSyncsBehind(r.Context(), repo)
	s.reportDeleted(r.Context(), repo, d)
	writeDeleteAccepted(w, everywhere)
	return nil
}

// serveContent sends the content with digest d, with support for ranges and conditional requests.
// The content never changes, so the digest is a strong ETag.
func serveContent(w http.ResponseWriter, r *http.Request, d digest.Digest, content io.ReadSeeker) error {
	setDigestHeaders(w.Header(), d)
	if r.Method == http.MethodHead {
		r.Header.Del("Range") // RFC 9110, 14.2: ranges apply only to GET, and HEAD must report the full length
	}
	filtered := &rangeErrorFilter{ResponseWriter: w}
	http.ServeContent(filtered, r, "", time.Time{}, content)
	if filtered.isRangeRefused {
		return oci.ErrRangeInvalid
	}
	return nil
}

func setDigestHeaders(h http.Header, d digest.Digest) {
	h.Set("Docker-Content-Digest", d.String())
	h.Set("Etag", `"`+d.String()+`"`)
}

// isPlainRequest reports whether r has neither a range nor a precondition. Such a request does not
// need the seeks and the copy of http.ServeContent.
func isPlainRequest(r *http.Request) bool {
	return r.Header["Range"] == nil && r.Header["If-Match"] == nil && r.Header["If-None-Match"] == nil
}

// writeFullContentHeader sends the 200 header that serveContent would send for a request without a range or a
// precondition.
func writeFullContentHeader(w http.ResponseWriter, d digest.Digest, size int64) {
	h := w.Header()
	setDigestHeaders(h, d)
	h.Set("Accept-Ranges", "bytes")
	h.Set("Content-Length", strconv.FormatInt(size, 10))
	w.WriteHeader(http.StatusOK)
}

// serveBytes is serveContent for content in memory.
func serveBytes(w http.ResponseWriter, r *http.Request, d digest.Digest, content []byte) error {
	if !isPlainRequest(r) {
		return serveContent(w, r, d, bytes.NewReader(content))
	}
	switch {
	case r.Method == http.MethodHead:
		writeFullContentHeader(w, d, int64(len(content)))
		return nil
	case len(content) > maxBufferedBodySize:
		writeFullContentHeader(w, d, int64(len(content)))
	default: // net/http adds the Content-Length; as the ninth header, it would make the map grow, and its copy too
		setDigestHeaders(w.Header(), d)
		w.Header().Set("Accept-Ranges", "bytes")
	}
	_, err := w.Write(content)
	return err
}

// serveHeadFromSize responds to a HEAD request without opening the content.
func serveHeadFromSize(w http.ResponseWriter, r *http.Request, d digest.Digest, size int64) error {
	if !isPlainRequest(r) {
		return serveContent(w, r, d, io.NewSectionReader(nil, 0, size)) // http.ServeContent only seeks for HEAD, and never reads
	}
	writeFullContentHeader(w, d, size)
	return nil
}

// rangeErrorFilter suppresses the plain-text 416 response of http.ServeContent, so that writeError
// can send the specification's JSON error instead.
type rangeErrorFilter struct {
	http.ResponseWriter
	isRangeRefused bool
}

func (w *rangeErrorFilter) WriteHeader(status int) {
	w.isRangeRefused = status == http.StatusRequestedRangeNotSatisfiable
	if !w.isRangeRefused {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *rangeErrorFilter) Write(p []byte) (int, error) {
	if w.isRangeRefused {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}

// ReadFrom forwards to the underlying writer, so that sendfile can still be used.
func (w *rangeErrorFilter) ReadFrom(src io.Reader) (int64, error) {
	return io.Copy(w.ResponseWriter, src)
}
