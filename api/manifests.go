package api

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxTagsPerRequest limits the tags that one push sets. The specification requires at least 10.
const maxTagsPerRequest = 100

// getManifest handles GET and HEAD of a manifest (end-3). It ignores Accept and sends the manifest
// as it was pushed, because a conversion would change the digest.
func (s *server) getManifest(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	repo := mux.Vars(r)["name"]
	if s.isMirrored(repo) {
		d, err := s.resolveMirrored(w, r, repo, ref)
		if err != nil {
			return err
		}
		if unstored, ok := s.Mirror.(unstoredManifests); ok {
			if mediaType, body, ok := unstored.UnstoredManifest(repo, d); ok {
				w.Header().Set("Content-Type", mediaType)
				return serveBytes(w, r, d, body)
			}
		}
		ref = oci.Reference{Digest: d}
	}
	m, err := s.Catalog.Manifest(r.Context(), repo, ref)
	if err != nil {
		return err
	}
	if m.Stale { // the manifest may expire before an index refers to it, so make the client push it again
		return oci.ErrManifestUnknown
	}
	warnIfStale(w, m.Freshness)
	w.Header().Set("Content-Type", m.MediaType)
	switch {
	case m.Body != nil:
		return serveBytes(w, r, m.Digest, m.Body)
	case r.Method == http.MethodHead:
		return serveHeadFromSize(w, r, m.Digest, m.Size)
	}
	content, _, err := s.openWithSizeCheck(r.Context(), m.Digest, m.Size, s.Blobs.Open)
	if err != nil {
		return err
	}
	defer content.Close()
	return serveContent(w, r, m.Digest, content)
}

// attachmentResolver is a Mirror that presumes a signature's tag absent while the upstream fails. It
// then returns a warning with the error.
type attachmentResolver interface {
	Attachment(ctx context.Context, repo, tag string) (d digest.Digest, warning string, err error)
}

// resolveMirrored returns the digest of a mirrored manifest, and adds the mirror's warning to w.
func (s *server) resolveMirrored(w http.ResponseWriter, r *http.Request, repo string, ref oci.Reference) (d digest.Digest, err error) {
	// Another mesh would take a presumed 404 for the upstream's, and call its pins and syncs complete.
	// It sends oci.PassedHeader only to an upstream that has a URL.
	isFromMesh := len(oci.Passed(r.Context())) > 0 || strings.HasPrefix(r.UserAgent(), "flotilla/")
	var warning string
	if resolver, ok := s.Mirror.(attachmentResolver); ok && !isFromMesh && oci.AttachedTo(ref.Tag) != "" {
		d, warning, err = resolver.Attachment(r.Context(), repo, ref.Tag)
	} else {
		d, warning, err = s.Mirror.Manifest(r.Context(), repo, ref)
	}
	if warning != "" {
		addWarningHeader(w, warning)
		if err != nil {
			w.Header().Set("Cache-Control", "no-store")
		}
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
	if err := s.Room(); err != nil { // metadata also needs disk space, from the reserve that blobs leave free
		return err
	}
	body, done, err := s.readManifestBody(r)
	defer done()
	if err != nil {
		return err
	}
	d := digest.FromBytes(body)
	if ref.Digest != "" {
		if d = ref.Digest.Algorithm().FromBytes(body); d != ref.Digest {
			return oci.ErrDigestInvalid.Because("the manifest has the digest %s, which is not the one in the URL", d)
		}
	}
	m, err := s.parseManifestThrottled(r, d, body)
	if err != nil {
		return err
	}
	allTags := appendUniqueTag(tags, ref.Tag)
	if err := s.checkQuotaForManifest(r, repo, m, allTags); err != nil {
		return err
	}
	if err := s.linkSkippedUploads(r, repo, m); err != nil {
		return err
	}
	isComplete, err := s.confirmImageInTwoZones(r.Context(), repo, m, body)
	if err != nil {
		return err
	}
	var previous previousTarget
	if ref.Tag != "" {
		previous = s.lookupPreviousTarget(r, repo, ref)
	}
	if err := s.storeManifest(r, m, body, allTags); err != nil {
		return err
	}
	if !isComplete { // the missing blob may have been linked between the check and the commit
		if _, err := s.confirmImageInTwoZones(r.Context(), repo, m, body); err != nil {
			return err
		}
	}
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

// storeManifest commits m with the given tags. A body that is too large for the Raft log is first
// stored as a blob. Immutable tags are determined last, so the policy in force at commit time
// applies.
func (s *server) storeManifest(r *http.Request, m oci.Manifest, body []byte, tags []string) error {
	place := func() error { return nil }
	if large := body; len(large) > s.Catalog.InlineLimit() {
		place = func() error { return s.Blobs.Put(r.Context(), m.Digest, m.Size, bytes.NewReader(large)) }
		body = nil
	}
	repo := mux.Vars(r)["name"]
	return s.storeAndCommit(r, pushSteps{store: place, renew: place, commit: func(placed time.Time) error {
		return s.Catalog.PutManifest(contextWithActor(r), metadata.Put{
			Repo: repo, Tags: tags, Manifest: m, Body: body, Placed: placed, ImmutableTags: s.tagsThatMustNotMove(r, repo, tags),
		})
	}})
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
	if err := s.checkUnlisted(r, repo, ref); err != nil {
		return false, err
	}
	previous := s.lookupPreviousTarget(r, repo, ref)
	switch {
	case ref.Digest == "":
		if err = s.checkTagsMutable(repo, ref.Tag); err == nil {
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
	// smallManifestSize covers nearly all manifests. Bodies up to this size are limited only by
	// limitConcurrentUploads.
	smallManifestSize = 256 << 10
	// These constants limit larger manifests: how many are held in memory, how many of those belong
	// to one account, and how many are parsed at a time. Parsing briefly needs many times the
	// manifest's size.
	maxLargeManifests           = 64
	maxLargeManifestsPerAccount = maxLargeManifests / 4
	maxConcurrentParses         = 2
)

// parseManifestThrottled parses a manifest, and limits how many large ones are parsed at a time.
func (s *server) parseManifestThrottled(r *http.Request, d digest.Digest, body []byte) (oci.Manifest, error) {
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

// readManifestBody reads a body of at most oci.MaxManifest bytes. The caller must call release when
// it no longer needs the body, even after an error.
func (s *server) readManifestBody(r *http.Request) (body []byte, release func(), err error) {
	release = func() {}
	if r.ContentLength > oci.MaxManifest {
		return nil, release, oci.ErrManifestTooLarge
	}
	requireMinBodyRate(r, oci.MaxManifest)
	body, err = io.ReadAll(io.LimitReader(r.Body, smallManifestSize))
	if err == nil && len(body) == smallManifestSize {
		if release, err = s.acquireLargeManifestSlot(requestStateFrom(r).accountName); err != nil {
			return nil, release, err
		}
		var rest []byte
		rest, err = io.ReadAll(io.LimitReader(r.Body, oci.MaxManifest-smallManifestSize+1))
		body = append(body, rest...)
	}
	switch {
	case err != nil:
		err = oci.ErrSizeInvalid.Because("the request body ended early").Wrap(err)
	case len(body) > oci.MaxManifest:
		err = oci.ErrManifestTooLarge
	}
	return body, release, err
}

// acquireLargeManifestSlot reserves memory for one large manifest until release is called. The
// per-account limit keeps one account from taking all slots.
func (s *server) acquireLargeManifestSlot(account string) (release func(), err error) {
	limit := maxLargeManifestsPerAccount
	if s.Auth.Open() { // without accounts, all clients share one name
		limit = maxLargeManifests
	}
	if !s.largeManifestsByAccount.tryAcquire(account, limit) {
		return func() {}, oci.ErrTooManyRequests.Because("%s is uploading too many large manifests at once", account)
	}
	select {
	case s.largeManifestSlots <- struct{}{}:
		return func() { <-s.largeManifestSlots; s.largeManifestsByAccount.release(account) }, nil
	default:
		s.largeManifestsByAccount.release(account)
		return func() {}, oci.ErrTooManyRequests.Because("clients are uploading too many large manifests at once")
	}
}

// parseTagParams returns the distinct values of the query parameter tag.
func parseTagParams(r *http.Request) ([]string, error) {
	var tags []string
	for _, tag := range r.URL.Query()["tag"] {
		if err := oci.CheckTag(tag); err != nil {
			return nil, err
		}
		if tags = appendUniqueTag(tags, tag); len(tags) > maxTagsPerRequest {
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
