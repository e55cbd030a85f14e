package api

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// getBlob answers GET and HEAD (end-2). The link comes first: a blob that is in
// another repository alone is unknown here. HEAD is answered from the link,
// which every node has.
func (s *server) getBlob(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(mux.Vars(r)["digest"])
	if err != nil {
		return err
	}
	repo, open := mux.Vars(r)["name"], s.Blobs.Open
	var link metadata.Blob
	if s.mirrored(repo) { // what it names it has, without links
		link.Size, err = s.Mirror.Blob(r.Context(), repo, d)
		open = func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
			return s.Mirror.Open(ctx, repo, d)
		}
	} else {
		link, err = s.Catalog.Blob(r.Context(), repo, d)
	}
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	if r.Method == http.MethodHead {
		if link.Stale { // may expire before a manifest names it: have it offered again
			return oci.ErrBlobUnknown
		}
		if s.unlinked(repo, d) { // a client that pushes skips the upload, so the bytes must be there
			content, size, err := s.openSized(r.Context(), d, link.Size, s.Blobs.Open)
			if err != nil {
				return err
			}
			_ = content.Close()
			link.Size = size
		}
		return serveSize(w, r, d, link.Size)
	}
	readable := func(base digest.Digest) bool { return s.names(r.Context(), repo, base) }
	if s.Deltas != nil && s.Deltas(w, r, d, link.Size, readable) {
		return nil
	}
	content, _, err := s.openSized(r.Context(), d, link.Size, open)
	if err != nil {
		return err
	}
	defer content.Close()
	if r.Header.Get("Range") == "" {
		// Ollama before its version of 2026 expects to be sent elsewhere for the
		// bytes, and fails without this header. With 200 it means nothing to others.
		w.Header().Set("Location", r.URL.Path)
	}
	return serveContent(w, r, d, content)
}

// opener returns the bytes of a blob and their size.
type opener = func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error)

// sizeChecker is a Blobs that replaces copies which have lost or gained bytes; mesh.Blobs is one.
type sizeChecker interface {
	OpenSized(ctx context.Context, d digest.Digest, want int64, open opener) (io.ReadSeekCloser, int64, error)
}

// openSized opens a blob that the metadata says has want bytes. A truncated file would
// otherwise make an answer that looks complete.
func (s *server) openSized(ctx context.Context, d digest.Digest, want int64, open opener) (io.ReadSeekCloser, int64, error) {
	if blobs, ok := s.Blobs.(sizeChecker); ok {
		return blobs.OpenSized(ctx, d, want, open)
	}
	return open(ctx, d)
}

// names reports whether a repository has a blob, as this replica knows it. A client that has
// just been let in to one blob of the repository could get this one by a request of its own.
// So a delta between the two tells it nothing that it may not know, whatever else it names:
// what is in other repositories alone counts as unknown.
func (s *server) names(ctx context.Context, repo string, d digest.Digest) bool {
	if s.mirrored(repo) {
		return s.Mirror.HasHere(ctx, repo, d)
	}
	_, err := s.Catalog.BlobHere(repo, d)
	return err == nil
}

// deleteBlob answers DELETE (end-10): the repository's link goes, others' stay.
func (s *server) deleteBlob(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(mux.Vars(r)["digest"])
	if err != nil {
		return err
	}
	repo := mux.Vars(r)["name"]
	if err := s.checkNoImmutableParent(r.Context(), repo, d); err != nil {
		return err
	}
	everywhere, err := s.Catalog.UnlinkBlob(r.Context(), repo, d)
	if err != nil {
		return err
	}
	deleted(w, everywhere)
	return nil
}

// serveContent answers with bytes whose digest is d: whole, a range, or not at
// all where the client has them. The bytes never change, so the digest is the
// strongest ETag there is.
func serveContent(w http.ResponseWriter, r *http.Request, d digest.Digest, content io.ReadSeeker) error {
	h := w.Header()
	h.Set("Docker-Content-Digest", d.String())
	h.Set("ETag", `"`+d.String()+`"`)
	if r.Method == http.MethodHead {
		r.Header.Del("Range") // RFC 9110, 14.2: for GET alone, and Content-Length must be the whole
	}
	to := &contentWriter{ResponseWriter: w}
	http.ServeContent(to, r, "", time.Time{}, content)
	if to.refused {
		return oci.ErrRangeInvalid
	}
	return nil
}

// serveSize answers HEAD where the size alone is at hand.
func serveSize(w http.ResponseWriter, r *http.Request, d digest.Digest, size int64) error {
	return serveContent(w, r, d, io.NewSectionReader(nil, 0, size)) // sought, never read
}

// contentWriter holds back the plain text with which http.ServeContent refuses a
// range: errors are written in one place.
type contentWriter struct {
	http.ResponseWriter
	refused bool
}

func (w *contentWriter) WriteHeader(status int) {
	if w.refused = status == http.StatusRequestedRangeNotSatisfiable; !w.refused {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *contentWriter) Write(p []byte) (int, error) {
	if w.refused {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}

// ReadFrom keeps the way to sendfile open.
func (w *contentWriter) ReadFrom(src io.Reader) (int64, error) {
	return io.Copy(w.ResponseWriter, src)
}
