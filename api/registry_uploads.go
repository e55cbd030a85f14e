package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// startUpload handles POST blobs/uploads. It mounts an existing blob (end-11), accepts a whole blob
// (end-4b), or opens an upload session (end-4a, end-4c). A failed mount falls back to opening a
// session.
func (s *server) startUpload(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	q := r.URL.Query()
	alg, err := oci.ParseAlgorithm(q.Get("digest-algorithm"))
	if err != nil {
		return err
	}
	if q.Has("mount") { // a linked blob needs no more space, and counts for a quota once a manifest refers to it
		d, err := oci.ParseDigest(q.Get("mount"))
		if err != nil {
			return err
		}
		if mounted, err := s.tryMountBlob(w, r, repo, d); err != nil {
			return err
		} else if mounted {
			s.writeBlobCreated(w, r, repo, d)
			return nil
		}
		if !q.Has("digest-algorithm") {
			alg = d.Algorithm() // the client will upload the blob that it tried to mount
		}
	}
	if err := s.Admin.Quotas.CheckUpload(r.Context(), repo); err != nil {
		return err
	}
	if q.Has("digest") && !q.Has("mount") {
		return s.uploadMonolithicBlob(w, r, repo)
	}
	id, err := s.Uploads.Start(r.Context(), bindUploadToAccount(r, repo), alg)
	if err != nil {
		return err
	}
	s.setUploadHeaders(w, r, id, 0)
	w.WriteHeader(http.StatusAccepted)
	return nil
}

// tryMountBlob links d into repo from the repository in the from parameter, or from any repository
// if there is none. It reports whether the blob was mounted.
func (s *server) tryMountBlob(w http.ResponseWriter, r *http.Request, repo string, d digest.Digest) (bool, error) {
	from := r.URL.Query().Get("from")
	if local, ok := s.resolveTakenOver(r, from); ok && from != "" {
		from = local
	}
	if from != "" && oci.CheckName(from) != nil {
		return false, nil
	}
	if isMounted, err := s.tryMountLinkedBlob(w, r, repo, from, d); isMounted || err != nil || from == "" {
		return isMounted, err
	}
	return s.tryMountCachedBlob(r, repo, from, d), nil
}

// tryMountLinkedBlob mounts a blob that was pushed or synced to from, or to any repository if from is empty.
func (s *server) tryMountLinkedBlob(w http.ResponseWriter, r *http.Request, repo, from string, d digest.Digest) (bool, error) {
	from, ok, err := s.findAllowedMountSource(w, r, repo, from, d)
	if err != nil || !ok {
		return false, err
	}
	if isUseless, err := s.isMountUseless(r.Context(), d); err != nil || isUseless {
		return false, err
	}
	_, err = s.Catalog.MountBlob(r.Context(), repo, d, from)
	if errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrNameUnknown) {
		return false, nil
	}
	return err == nil, err
}

// cachedMountTimeout limits the copy for a mount. Clients and proxies expect a prompt answer to that request.
const cachedMountTimeout = 20 * time.Second

// tryMountCachedBlob stores a blob that the mesh has cached for the mirrored repository from, as if r had uploaded
// it to repo. It downloads nothing from the upstream. After any failure, the client uploads the blob.
func (s *server) tryMountCachedBlob(r *http.Request, repo, from string, d digest.Digest) bool {
	from, isMirrored := s.Mirror.Resolve("", from)
	if !isMirrored || s.Auth.Allow(requestStateFrom(r).principal, from, auth.Pull) != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), cachedMountTimeout)
	defer cancel()
	// HasHere is false for a restricted blob until the upstream has proved that it has the content.
	if !s.Mirror.HasHere(ctx, from, d) || s.Admin.Quotas.CheckUpload(ctx, repo) != nil {
		return false
	}
	return s.copyMirroredBlob(r.WithContext(ctx), from, repo, d, s.Blobs.Open) == nil
}

// uploadMonolithicBlob stores a blob that is sent whole in a single POST.
func (s *server) uploadMonolithicBlob(w http.ResponseWriter, r *http.Request, repo string) error {
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return err
	}
	body := &countingReader{r: r.Body}
	err = s.storeAndCommit(r, pushSteps{
		store: func() error { return s.Blobs.Put(r.Context(), d, r.ContentLength, body) },
		renew: func() error { return s.Blobs.Renew(r.Context(), d) },
		commit: func(placed time.Time) error {
			size := r.ContentLength
			if size < 0 {
				size = body.n
			}
			return s.Catalog.LinkBlob(r.Context(), repo, d, size, placed)
		},
	})
	if errors.Is(err, oci.ErrDiskFull) && body.n == 0 && r.ContentLength > 0 {
		u := oci.Upload{Repo: bindUploadToAccount(r, repo)} // a session can move to a node that has room
		if u.ID, err = s.Uploads.Start(r.Context(), u.Repo, d.Algorithm()); err == nil {
			return s.commitUpload(w, r, u, 0, body, d)
		}
	}
	if err != nil {
		return err
	}
	s.writeBlobCreated(w, r, repo, d)
	return nil
}

// appendUpload handles PATCH of an upload (end-5). With Content-Range the body is a chunk at that
// offset; without, it is appended.
func (s *server) appendUpload(w http.ResponseWriter, r *http.Request) error {
	u, err := parseUploadSession(r)
	if err != nil {
		return err
	}
	off, body, err := parseChunk(r)
	if err == nil {
		var size int64
		u = s.moveUploadHereIfLarge(r, u, off)
		if size, err = s.Uploads.Append(contextWithChunkLength(r), u, off, body); err == nil {
			s.setUploadHeaders(w, r, u.ID, size)
			w.WriteHeader(http.StatusAccepted)
			return nil
		}
	}
	return s.addRangeIfOutOfOrder(w, r, u, err)
}

// finishUpload handles PUT of an upload (end-6), whose body may be the last chunk. If the blob is
// stored but the metadata commit fails, the client can repeat the request.
func (s *server) finishUpload(w http.ResponseWriter, r *http.Request) error {
	u, err := parseUploadSession(r)
	if err != nil {
		return err
	}
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return err
	}
	off, body, err := parseChunk(r)
	if err != nil {
		return s.addRangeIfOutOfOrder(w, r, u, err)
	}
	return s.commitUpload(w, r, s.moveUploadHereIfLarge(r, u, off), off, body, d)
}

// commitUpload writes the last chunk of u, links the result as the blob d, and sends the response.
func (s *server) commitUpload(w http.ResponseWriter, r *http.Request, u oci.Upload, off int64, body io.Reader, d digest.Digest) error {
	repo := mux.Vars(r)["name"]
	size := int64(0)
	err := s.storeAndCommit(r, pushSteps{
		store: func() (err error) {
			if size, err = s.Uploads.Finish(contextWithChunkLength(r), u, off, body, d); err != nil {
				return s.addRangeIfOutOfOrder(w, r, u, err)
			}
			return nil
		},
		renew: func() error {
			_, err := s.Uploads.Finish(r.Context(), u, -1, http.NoBody, d)
			return err
		},
		commit: func(placed time.Time) error { return s.Catalog.LinkBlob(r.Context(), repo, d, size, placed) },
	})
	if err != nil {
		return err
	}
	s.writeBlobCreated(w, r, repo, d)
	return nil
}

// minAdoptedBodySize is the size of a body below which forwarding it costs less than moving its upload.
const minAdoptedBodySize = 256 << 10

// moveUploadHereIfLarge returns the upload session that should receive r's body at offset off. If the body
// may be the start of the blob, and is large or of unknown size, this node tries to take the session over.
// Otherwise the result is u.
func (s *server) moveUploadHereIfLarge(r *http.Request, u oci.Upload, off int64) oci.Upload {
	if off > 0 || (r.ContentLength >= 0 && r.ContentLength < minAdoptedBodySize) {
		return u
	}
	return s.Uploads.AdoptUpload(contextWithChunkLength(r), u)
}

// getUpload handles GET of an upload (end-13), and reports how many bytes were received.
func (s *server) getUpload(w http.ResponseWriter, r *http.Request) error {
	u, err := parseUploadSession(r)
	if err != nil {
		return err
	}
	size, err := s.Uploads.Size(r.Context(), u)
	if err != nil {
		return err
	}
	s.setUploadHeaders(w, r, u.ID, size)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// cancelUpload handles DELETE of an upload (end-14).
func (s *server) cancelUpload(w http.ResponseWriter, r *http.Request) error {
	u, err := parseUploadSession(r)
	if err != nil {
		return err
	}
	if err := s.Uploads.Cancel(r.Context(), u); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// addRangeIfOutOfOrder sets the session's headers if err is ErrUploadOutOfOrder, so that the client
// knows where to resume. It returns err unchanged.
func (s *server) addRangeIfOutOfOrder(w http.ResponseWriter, r *http.Request, u oci.Upload, err error) error {
	if errors.Is(err, oci.ErrUploadOutOfOrder) {
		if size, err := s.Uploads.Size(r.Context(), u); err == nil {
			s.setUploadHeaders(w, r, u.ID, size)
		}
	}
	return err
}

var uploadIDGrammar = regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$`)

// parseUploadSession returns the upload session that r refers to. The ID is opaque to this package,
// but is checked so that nothing resembling a path reaches the disk.
func parseUploadSession(r *http.Request) (oci.Upload, error) {
	u := oci.Upload{Repo: bindUploadToAccount(r, mux.Vars(r)["name"]), ID: mux.Vars(r)["id"]}
	if !uploadIDGrammar.MatchString(u.ID) {
		return oci.Upload{}, oci.ErrUploadUnknown
	}
	return u, nil
}

// setUploadHeaders sets the session's location and the range of bytes received. The specification
// has no range for an empty session, so it gets 0-0, as in other registries.
func (s *server) setUploadHeaders(w http.ResponseWriter, r *http.Request, id string, size int64) {
	h := w.Header()
	repo := mux.Vars(r)["name"]
	location := "/v2/" + repo + "/blobs/uploads/" + id
	if query := s.Auth.UploadQuery(r.Context(), requestStateFrom(r).principal, repo, id); query != "" {
		location += "?" + query
	}
	s.setUploadLocation(w, r, location)
	h.Set("Range", "0-"+strconv.FormatInt(max(size-1, 0), 10))
	h.Set("Docker-Upload-UUID", id)
}

// writeBlobCreated sends 201 with the location from which d can be pulled.
func (s *server) writeBlobCreated(w http.ResponseWriter, r *http.Request, repo string, d digest.Digest) {
	s.setLocation(w, r, "/v2/"+repo+"/blobs/"+d.String())
	w.Header().Set("Docker-Content-Digest", d.String())
	w.WriteHeader(http.StatusCreated)
}

var contentRangeGrammar = regexp.MustCompile(`^([0-9]+)-([0-9]+)$`)

// parseChunk returns the offset of r's body in the upload, or -1 to append it. The returned reader
// fails unless the body has the length that Content-Range declares.
func parseChunk(r *http.Request) (off int64, body io.Reader, err error) {
	value := r.Header.Get("Content-Range")
	if value == "" {
		return -1, r.Body, nil
	}
	off, length, err := parseContentRange(value)
	if err != nil {
		return 0, nil, err
	}
	if r.ContentLength >= 0 && r.ContentLength != length {
		return 0, nil, oci.ErrSizeInvalid.Because("Content-Range covers %d bytes, but Content-Length is %d", length, r.ContentLength)
	}
	return off, &exactLengthReader{r: r.Body, remaining: length}, nil
}

// contextWithChunkLength returns r's context with the length of its body, if either header declares one.
func contextWithChunkLength(r *http.Request) context.Context {
	length := r.ContentLength
	if value := r.Header.Get("Content-Range"); length < 0 && value != "" {
		_, length, _ = parseContentRange(value) // parseChunk reports the error
	}
	return oci.WithChunkLength(r.Context(), length)
}

// parseContentRange parses the specification's form of the header, FIRST-LAST with both ends
// inclusive. A reversed or overflowing range is ErrUploadOutOfOrder.
func parseContentRange(s string) (off, length int64, err error) {
	m := contentRangeGrammar.FindStringSubmatch(s)
	if m == nil {
		return 0, 0, oci.ErrUploadInvalid.Because("Content-Range %.64q must match %s", s, contentRangeGrammar)
	}
	first, err1 := strconv.ParseInt(m[1], 10, 63)
	last, err2 := strconv.ParseInt(m[2], 10, 63)
	if err1 != nil || err2 != nil || last < first {
		return 0, 0, oci.ErrUploadOutOfOrder.Because("Content-Range %.64q is not a valid range", s)
	}
	return first, last - first + 1, nil
}

// exactLengthReader fails unless r has exactly the expected number of bytes. net/http enforces
// Content-Length, but a chunked body can have any length.
type exactLengthReader struct {
	r         io.Reader
	remaining int64
}

func (e *exactLengthReader) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if e.remaining == 0 {
		switch n, err := e.r.Read(p[:1]); {
		case n > 0:
			return 0, oci.ErrSizeInvalid.Because("the request body is longer than its Content-Range")
		default:
			return 0, err
		}
	}
	n, err := e.r.Read(p[:min(int64(len(p)), e.remaining)])
	e.remaining -= int64(n)
	if err == io.EOF && e.remaining > 0 {
		err = oci.ErrSizeInvalid.Because("the request body is shorter than its Content-Range")
	}
	return n, err
}

// countingReader counts the bytes read from r.
type countingReader struct {
	r io.Reader
	n int64
}

func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.n += int64(n)
	return n, err
}
