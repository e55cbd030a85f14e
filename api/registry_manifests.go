package api

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxTagsPerRequest limits the tags that one push sets. The specification requires at least 10.
const maxTagsPerRequest = 100

// getManifest handles GET and HEAD of a manifest (end-3). Both count as a pull, because a client that has the
// image sends only a HEAD.
func (s *server) getManifest(w http.ResponseWriter, r *http.Request) error {
	err := s.sendManifest(w, r, s.isUse(r))
	if oci.IsBlocked(err) && s.mayFallBack(r) {
		refuseWithoutFallback(w, r, err)
		return nil
	}
	return err
}

// sendManifest ignores Accept and sends the manifest as it was pushed, because a conversion would change the digest.
func (s *server) sendManifest(w http.ResponseWriter, r *http.Request, isUse bool) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	repo := mux.Vars(r)["name"]
	if s.isMirrored(repo) {
		if err := s.refuseIfBlocked(w, r, repo, ref.Digest); err != nil { // before the upstream is asked
			return err
		}
		d, err := s.resolveMirrored(w, r, repo, ref)
		if err == nil {
			err = s.refuseIfBlocked(w, r, repo, d)
		} else if oci.IsBlocked(err) { // the upstream's reason must reach the sender of a HEAD too
			addWarningHeader(w, toClientError(err).Message)
		}
		if err != nil {
			return err
		}
		if mediaType, body, ok := s.Mirror.UnstoredManifest(repo, d); ok {
			w.Header().Set("Content-Type", mediaType)
			return serveBytes(w, r, d, body)
		}
		ref = oci.Reference{Digest: d}
	}
	m, err := s.Catalog.Manifest(r.Context(), repo, ref)
	if err := cmp.Or(s.refuseIfBlocked(w, r, repo, cmp.Or(ref.Digest, m.Digest)), err); err != nil {
		return err
	}
	if m.Stale { // the manifest may expire before an index refers to it, so make the client push it again
		return oci.ErrManifestUnknown
	}
	if isUse {
		s.OnPull(repo, m.Digest)
		s.noteIfRuntimePull(r, repo, m.Digest)
	}
	warnIfStale(w, m.Freshness)
	w.Header().Set("Content-Type", m.MediaType)
	switch {
	case m.Body != nil:
		return serveBytes(w, r, m.Digest, m.Body)
	case r.Method == http.MethodHead:
		return serveHeadFromSize(w, r, m.Digest, m.Size)
	}
	content, _, err := s.Blobs.OpenSized(r.Context(), m.Digest, m.Size, s.Blobs.Open)
	if err != nil {
		return err
	}
	defer content.Close()
	return serveContent(w, r, m.Digest, content)
}

// resolveMirrored returns the digest of a mirrored manifest, and adds the mirror's warning to w.
func (s *server) resolveMirrored(w http.ResponseWriter, r *http.Request, repo string, ref oci.Reference) (d digest.Digest, err error) {
	// Another mesh would take a presumed 404 for the upstream's, and call its pins and syncs complete.
	// It does not always send oci.PassedHeader to an upstream without a URL.
	isFromMesh := len(oci.Passed(r.Context())) > 0 || strings.HasPrefix(r.UserAgent(), "flotilla/")
	var warning string
	if !isFromMesh && oci.AttachedTo(ref.Tag) != "" {
		d, warning, err = s.Mirror.Attachment(r.Context(), repo, ref.Tag)
	} else {
		d, warning, err = s.Mirror.Manifest(r.Context(), repo, ref)
	}
	if warning != "" {
		addWarningHeader(w, warning)
	}
	return d, err
}

// putManifest handles PUT of a manifest (end-7a, end-7b).
func (s *server) putManifest(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	tags, err := parseTagParams(r)
	if err != nil {
		return err
	}
	var m oci.Manifest
	var previous previousTarget
	err = s.publish(r, []string{repo}, func() (p publication, err error) {
		body, err := readManifestBody(r)
		if err != nil {
			return p, err
		}
		if m, err = s.parsePushedManifest(r, ref, body); err != nil {
			return p, err
		}
		if ref.Tag != "" {
			previous = s.lookupPreviousTarget(r, repo, ref)
		}
		allTags := appendUniqueTag(tags, ref.Tag)
		isAttachment := m.Subject != nil || slices.ContainsFunc(allTags, func(tag string) bool { return oci.SubjectOfTag(tag, m.Digest) != "" })
		p = s.describeManifestPut(r, repo, m, body, allTags)
		p.charges = []quotaCharge{{repo, []oci.Manifest{m}, isAttachment}}
		p.linkCached = func() error { return s.linkSkippedUploads(r, repo, m) }
		return p, nil
	})
	if err != nil {
		return err
	}
	d := m.Digest
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("digest", d.String()))
	if previous.digest != "" && previous.digest != d {
		state.auditAttrs = append(state.auditAttrs, slog.String("replaced", previous.digest.String()))
	}
	if len(tags) > 0 {
		state.auditAttrs = append(state.auditAttrs, slog.Any("tags", tags))
	}
	s.setLocation(w, r, "/v2/"+repo+"/manifests/"+d.String())
	h := w.Header()
	h.Set("Docker-Content-Digest", d.String())
	if m.Subject != nil {
		h.Set("OCI-Subject", m.Subject.Digest.String())
	}
	if len(tags) > 0 {
		h.Set("OCI-Tag", strings.Join(tags, ", "))
	}
	w.WriteHeader(http.StatusCreated)
	return nil
}

// deleteManifest handles DELETE of a tag, or of a manifest with all its tags (end-9).
func (s *server) deleteManifest(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	everywhere, err := s.deleteReference(r, mux.Vars(r)["name"], ref)
	if err != nil {
		return err
	}
	writeDeleteAccepted(w, everywhere)
	return nil
}

// deleteReference deletes a tag, or a manifest with all its tags. The caller must have authorized
// the request.
func (s *server) deleteReference(r *http.Request, repo string, ref oci.Reference) (everywhere bool, err error) {
	if err := s.Admin.Deleter.CheckUnlisted(r.Context(), repo, ref, s.isFromAdmin(r)); err != nil {
		return false, err
	}
	previous := s.lookupPreviousTarget(r, repo, ref)
	switch {
	case ref.Digest == "":
		if err = s.checkTagDeletable(r.Context(), repo, ref.Tag); err == nil {
			everywhere, err = s.Catalog.DeleteTag(contextWithActor(r), repo, ref.Tag)
		}
	case s.Auth.HasImmutable(repo):
		everywhere, err = s.deleteUnlessImmutable(contextWithActor(r), repo, ref.Digest)
	default:
		everywhere, err = s.Catalog.DeleteManifest(contextWithActor(r), repo, ref.Digest)
	}
	if err != nil {
		return false, err
	}
	s.markSyncsBehind(r.Context(), repo)
	if ref.Digest != "" {
		s.reportDeleted(r.Context(), repo, ref.Digest)
	}
	state := requestStateFrom(r)
	if previous.digest != "" {
		state.auditAttrs = append(state.auditAttrs, slog.String("digest", previous.digest.String()))
	}
	if len(previous.tags) > 0 {
		state.auditAttrs = append(state.auditAttrs, slog.Any("tags", previous.tags))
	}
	return everywhere, nil
}

const notEverywhereWarning = "deleted, but not yet applied on every node; some may serve it for a while"

// writeDeleteAccepted sends 202 for a committed delete, with a warning if some nodes have not
// applied it yet.
func writeDeleteAccepted(w http.ResponseWriter, everywhere bool) {
	if !everywhere {
		addWarningHeader(w, notEverywhereWarning)
	}
	w.WriteHeader(http.StatusAccepted)
}

const (
	// smallManifestSize covers nearly all manifests.
	smallManifestSize = 256 << 10
	// maxConcurrentParses limits the cores that larger manifests take from pulls.
	maxConcurrentParses = 2
)

// parsePushedManifest verifies and parses a manifest, and limits how many large ones are parsed at a time.
func (s *server) parsePushedManifest(r *http.Request, ref oci.Reference, body []byte) (oci.Manifest, error) {
	d := digest.FromBytes(body)
	if ref.Digest != "" {
		d = ref.Digest.Algorithm().FromBytes(body)
		if d != ref.Digest {
			return oci.Manifest{}, oci.ErrDigestInvalid.Because("the manifest has the digest %s, which is not the one in the URL", d)
		}
	}
	if len(body) > smallManifestSize {
		select {
		case s.parseSlots <- struct{}{}:
			defer func() { <-s.parseSlots }()
		case <-r.Context().Done():
			return oci.Manifest{}, context.Cause(r.Context())
		}
	}
	return oci.ParseManifest(r.Header.Get("Content-Type"), d, body)
}

// readManifestBody reads a body of at most oci.MaxManifest bytes.
func readManifestBody(r *http.Request) ([]byte, error) {
	if r.ContentLength > oci.MaxManifest {
		return nil, oci.ErrManifestTooLarge
	}
	body, err := readWeighedBody(r, oci.MaxManifest)
	if len(body) > oci.MaxManifest {
		return nil, oci.ErrManifestTooLarge
	}
	return body, err
}

// parseTagParams returns the distinct values of the query parameter tag.
func parseTagParams(r *http.Request) ([]string, error) {
	var tags []string
	for _, tag := range r.URL.Query()["tag"] {
		if err := oci.CheckTag(tag); err != nil {
			return nil, err
		}
		tags = appendUniqueTag(tags, tag)
		if len(tags) > maxTagsPerRequest {
			return nil, oci.ErrTooManyTags.Because("a request can set at most %d tags", maxTagsPerRequest)
		}
	}
	return tags, nil
}

// appendUniqueTag appends tag unless it is empty or already present. It never modifies the backing
// array of tags.
func appendUniqueTag(tags []string, tag string) []string {
	if tag == "" || slices.Contains(tags, tag) {
		return tags
	}
	return append(slices.Clip(tags), tag)
}

// reportDeleted records that a client has deleted the blob or manifest d. The deletion is
// committed, so an error is only logged.
func (s *server) reportDeleted(ctx context.Context, repo string, d digest.Digest) {
	if err := s.Admin.Broken.OnDeleted(context.WithoutCancel(ctx), repo, d); err != nil {
		s.Log.Warn("could not record that a deletion breaks a tagged image", "repository", repo, "digest", d, "error", err)
	}
}
