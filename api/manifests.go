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

// maxTags bounds the tags of one push; the specification asks for at least 10.
const maxTags = 100

// getManifest answers GET and HEAD (end-3). The manifest is sent as it was
// pushed whatever Accept says: it has one form, and its digest.
func (s *server) getManifest(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	repo := mux.Vars(r)["name"]
	if s.mirrored(repo) {
		d, warning, err := s.Mirror.Manifest(r.Context(), repo, ref)
		if err != nil {
			return err
		}
		if warning != "" {
			warn(w, warning)
		}
		ref = oci.Reference{Digest: d}
	}
	m, err := s.Catalog.Manifest(r.Context(), repo, ref)
	if err != nil {
		return err
	}
	if m.Stale { // may go before another names it: have it pushed again
		return oci.ErrManifestUnknown
	}
	warnAge(w, m.Freshness)
	w.Header().Set("Content-Type", m.MediaType)
	switch {
	case m.Body != nil:
		return serveContent(w, r, m.Digest, bytes.NewReader(m.Body))
	case r.Method == http.MethodHead:
		return serveSize(w, r, m.Digest, m.Size)
	}
	content, _, err := s.openSized(r.Context(), m.Digest, m.Size, s.Blobs.Open)
	if err != nil {
		return err
	}
	defer content.Close()
	return serveContent(w, r, m.Digest, content)
}

// putManifest answers PUT (end-7a, end-7b).
func (s *server) putManifest(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	tags, err := tagParameters(r)
	if err != nil {
		return err
	}
	if err := s.Room(); err != nil { // names need room too, in the part of the disk that blobs leave them
		return err
	}
	body, done, err := s.readManifest(r)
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
	m, err := s.parseManifest(r, d, body)
	if err != nil {
		return err
	}
	if err := s.linkSkipped(r, repo, m); err != nil {
		return err
	}
	var was named
	if ref.Tag != "" {
		was = s.namedBefore(r, repo, ref)
	}
	if err := s.storeManifest(r, m, body, withTag(tags, ref.Tag)); err != nil {
		return err
	}
	v := visitOf(r)
	v.done = append(v.done, slog.String("digest", d.String()))
	if was.digest != "" && was.digest != d {
		v.done = append(v.done, slog.String("replaced", was.digest.String()))
	}
	if len(tags) > 0 {
		v.done = append(v.done, slog.Any("tags", tags))
	}
	s.locate(w, r, "/v2/"+repo+"/manifests/"+d.String())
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

// storeManifest commits m under the tags, after placing a body that is too large
// to ride in the log. The policy comes last, as it is when the bytes have come.
func (s *server) storeManifest(r *http.Request, m oci.Manifest, body []byte, tags []string) error {
	place := func() error { return nil }
	if large := body; len(large) > s.Catalog.InlineLimit() {
		place = func() error { return s.Blobs.Put(r.Context(), m.Digest, m.Size, bytes.NewReader(large)) }
		body = nil
	}
	repo := mux.Vars(r)["name"]
	return s.placeAndName(r, placing{place: place, again: place, name: func(placed time.Time) error {
		return s.Catalog.PutManifest(as(r), metadata.Put{
			Repo: repo, Tags: tags, Manifest: m, Body: body, Placed: placed, ImmutableTags: s.immutableTags(repo, tags),
		})
	}})
}

// deleteManifest answers DELETE of a tag or of a manifest with all its tags
// (end-9).
func (s *server) deleteManifest(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	everywhere, err := s.deleteReference(r, mux.Vars(r)["name"], ref)
	if err != nil {
		return err
	}
	deleted(w, everywhere)
	return nil
}

// deleteReference deletes a tag, or a manifest with all its tags. The sender of r may.
func (s *server) deleteReference(r *http.Request, repo string, ref oci.Reference) (everywhere bool, err error) {
	was := s.namedBefore(r, repo, ref)
	switch {
	case ref.Digest == "":
		if err = s.checkTagsMutable(repo, ref.Tag); err == nil {
			everywhere, err = s.Catalog.DeleteTag(as(r), repo, ref.Tag)
		}
	case s.Auth.HasImmutable(repo):
		everywhere, err = s.deleteUnlessImmutable(as(r), repo, ref.Digest)
	default:
		everywhere, err = s.Catalog.DeleteManifest(as(r), repo, ref.Digest)
	}
	if err != nil {
		return false, err
	}
	v := visitOf(r)
	if was.digest != "" {
		v.done = append(v.done, slog.String("digest", was.digest.String()))
	}
	if len(was.tags) > 0 {
		v.done = append(v.done, slog.Any("tags", was.tags))
	}
	return everywhere, nil
}

// deleted answers a DELETE that has been committed.
func deleted(w http.ResponseWriter, everywhere bool) {
	if !everywhere {
		warn(w, "deleted, but not yet applied on every node; some may serve it for a while")
	}
	w.WriteHeader(http.StatusAccepted)
}

const (
	// smallManifest is what nearly all manifests fit in; these are bounded as
	// the bodies of blobs are.
	smallManifest = 256 << 10
	// maxLarge is how many larger ones may be in memory at once, of which one
	// account may have sent maxLargeOf, and maxParsing how many of them may be
	// parsed, which takes many times their size for a moment.
	maxLarge   = 64
	maxLargeOf = maxLarge / 4
	maxParsing = 2
)

// parseManifest has large bodies wait for their turn.
func (s *server) parseManifest(r *http.Request, d digest.Digest, body []byte) (oci.Manifest, error) {
	if len(body) > smallManifest {
		select {
		case s.parsing <- struct{}{}:
			defer func() { <-s.parsing }()
		case <-r.Context().Done():
			return oci.Manifest{}, context.Cause(r.Context())
		}
	}
	return oci.ParseManifest(r.Header.Get("Content-Type"), d, body)
}

// readManifest reads a body of at most oci.MaxManifest. The caller calls done
// when the body may be forgotten.
func (s *server) readManifest(r *http.Request) (body []byte, done func(), err error) {
	done = func() {}
	if r.ContentLength > oci.MaxManifest {
		return nil, done, oci.ErrManifestTooLarge
	}
	keepPace(r, oci.MaxManifest)
	body, err = io.ReadAll(io.LimitReader(r.Body, smallManifest))
	if err == nil && len(body) == smallManifest {
		if done, err = s.enterLarge(visitOf(r).name); err != nil {
			return nil, done, err
		}
		var rest []byte
		rest, err = io.ReadAll(io.LimitReader(r.Body, oci.MaxManifest-smallManifest+1))
		body = append(body, rest...)
	}
	switch {
	case err != nil:
		err = oci.ErrSizeInvalid.Because("the request body ended early").Wrap(err)
	case len(body) > oci.MaxManifest:
		err = oci.ErrManifestTooLarge
	}
	return body, done, err
}

// enterLarge takes a place among the large manifests for one that the account
// sends, until leave is called. No account gets so many that others find none.
func (s *server) enterLarge(name string) (leave func(), err error) {
	most := maxLargeOf
	if s.Auth.Open() { // all clients are anonymous
		most = maxLarge
	}
	if !s.manifests.enter(name, most) {
		return func() {}, oci.ErrTooManyRequests.Because("%s is uploading too many large manifests at once", name)
	}
	select {
	case s.large <- struct{}{}:
		return func() { <-s.large; s.manifests.leave(name) }, nil
	default:
		s.manifests.leave(name)
		return func() {}, oci.ErrTooManyRequests.Because("clients are uploading too many large manifests at once")
	}
}

// tagParameters returns the tags in r's query, each once.
func tagParameters(r *http.Request) ([]string, error) {
	var tags []string
	for _, tag := range r.URL.Query()["tag"] {
		if err := oci.CheckTag(tag); err != nil {
			return nil, err
		}
		if tags = withTag(tags, tag); len(tags) > maxTags {
			return nil, oci.ErrTooManyTags.Because("a request can set at most %d tags", maxTags)
		}
	}
	return tags, nil
}

// withTag returns tags and tag, unless that is empty or among them.
func withTag(tags []string, tag string) []string {
	if tag == "" || slices.Contains(tags, tag) {
		return tags
	}
	return append(slices.Clip(tags), tag)
}
