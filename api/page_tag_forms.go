package api

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"slices"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// handleDeleteTagForm handles POST /tags/delete?repo=&ref=&was=.
func (s *server) handleDeleteTagForm(w http.ResponseWriter, r *http.Request) error {
	repo, tag := mux.Vars(r)["name"], mux.Vars(r)["reference"]
	if err := oci.CheckTag(tag); err != nil { // the form deletes only tags, never manifests by digest
		return err
	}

	err := s.checkTagUnchanged(r, tag)
	if err == nil {
		_, err = s.deleteReference(r, repo, oci.Reference{Tag: tag})
	}
	// The same form may have reached another node first.
	isGone := errors.Is(err, oci.ErrConflict) || oci.IsManifestUnknown(err)
	if isGone && s.isDeletedTag(repo, tag, digest.Digest(r.URL.Query().Get("was"))) {
		err = nil
	}
	if err != nil {
		return err
	}

	page := "/images/" + repo + "?" + url.Values{"deleted": {tag}}.Encode()
	return s.leadToImages(w, r, repo, auth.List, page, "The tag "+repo+":"+tag+" was deleted")
}

// handleSetTagForm handles POST /tags/set?repo=&ref=&tag=&was=, which sets a tag, moves it or puts it back.
func (s *server) handleSetTagForm(w http.ResponseWriter, r *http.Request) error {
	tags, err := parseTagParams(r)
	if err != nil {
		return err
	}

	repo := mux.Vars(r)["name"]
	for _, tag := range tags {
		err = cmp.Or(err, s.checkTagUnchanged(r, tag))
	}
	if err == nil {
		_, err = s.tagExistingManifest(r, tags)
	}
	if err != nil && !s.isRepeatedTagForm(r, err, tags...) {
		return err
	}
	return s.leadToImages(w, r, repo, auth.Pull, "/images/"+repo+":"+tags[0], "The tag "+repo+":"+tags[0]+" was set")
}

// isRepeatedTagForm reports whether a form has failed only because its tags already name its image, as after the same
// form at another node.
func (s *server) isRepeatedTagForm(r *http.Request, failure error, tags ...string) bool {
	isElsewhere := func(tag string) bool {
		return !s.namesImage(r, mux.Vars(r)["name"], tag, digest.Digest(mux.Vars(r)["reference"]))
	}
	return errors.Is(failure, oci.ErrConflict) && len(tags) > 0 && !slices.ContainsFunc(tags, isElsewhere)
}

// namesImage reports whether a tag is known to point to the image d now.
func (s *server) namesImage(r *http.Request, repo, tag string, d digest.Digest) bool {
	now, err := s.Catalog.Manifest(r.Context(), repo, oci.Reference{Tag: tag})
	return err == nil && now.Digest == d
}

// handlePromoteForm handles POST /tags/promote?repo=&ref=&tag=&was=&from=, where ref is an image of the repository "from".
func (s *server) handlePromoteForm(w http.ResponseWriter, r *http.Request) error {
	from, err := s.resolveRepository(w, r, r.URL.Query().Get("from"))
	if err != nil {
		return err
	}
	req := admin.Promotion{From: from, Image: mux.Vars(r)["reference"], Repository: mux.Vars(r)["name"], Tag: r.URL.Query().Get("tag")}
	ref, err := oci.ParseReference(req.Image)
	if err := cmp.Or(err, oci.CheckTag(req.Tag)); err != nil {
		return err
	}

	var result admin.Promoted
	err = s.checkTagUnchanged(r, req.Tag)
	if err == nil {
		result, err = s.publishPromotion(w, r, req, ref)
	} else if s.isRepeatedTagForm(r, err, req.Tag) {
		err = nil
	}
	if err != nil {
		return err
	}

	const heading = "The image was promoted"
	page := "/images/" + req.Repository + ":" + req.Tag
	if len(result.Warnings) > 0 {
		return s.writeOutcome(w, r, web.Outcome{Heading: heading, Warnings: result.Warnings, Back: page})
	}
	return s.leadToImages(w, r, req.Repository, auth.Pull, page, heading)
}

// checkTagUnchanged returns ErrConflict unless the tag still points to the digest in the was
// parameter, which is empty if the tag did not exist. The page with the form may have been open for
// days.
func (s *server) checkTagUnchanged(r *http.Request, tag string) error {
	now, err := s.Catalog.Manifest(r.Context(), mux.Vars(r)["name"], oci.Reference{Tag: tag})
	if err != nil && !oci.IsManifestUnknown(err) {
		return err
	}
	if now.Digest.String() != r.URL.Query().Get("was") {
		return oci.ErrConflict.Because("the tag %s has changed since the page was loaded; reload it and try again", tag)
	}
	return nil
}
