package api

import (
	"cmp"
	"net/http"
	"net/url"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// handleDeleteTagForm handles POST /tags/delete?repo=&ref=&was=.
func (s *server) handleDeleteTagForm(w http.ResponseWriter, r *http.Request) error {
	repo, tag := mux.Vars(r)["name"], mux.Vars(r)["reference"]
	if err := oci.CheckTag(tag); err != nil { // the form deletes only tags, never manifests by digest
		return err
	}
	if err := s.checkTagUnchanged(r, tag); err != nil {
		return err
	}
	if _, err := s.deleteReference(r, repo, oci.Reference{Tag: tag}); err != nil {
		return err
	}
	return redirectSeeOther(w, "/images/"+repo+"?"+url.Values{"deleted": {tag}}.Encode())
}

// handleSetTagForm handles POST /tags/set?repo=&ref=&tag=&was=, which sets a tag, moves it or puts it back.
func (s *server) handleSetTagForm(w http.ResponseWriter, r *http.Request) error {
	tags, err := parseTagParams(r)
	if err != nil {
		return err
	}
	for _, tag := range tags {
		if err := s.checkTagUnchanged(r, tag); err != nil {
			return err
		}
	}
	if _, err := s.tagExistingManifest(r, tags); err != nil {
		return err
	}
	return redirectSeeOther(w, "/images/"+mux.Vars(r)["name"]+":"+tags[0])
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
	if err := s.checkTagUnchanged(r, req.Tag); err != nil {
		return err
	}
	result, err := s.publishPromotion(w, r, req, ref)
	if err != nil {
		return err
	}
	page := "/images/" + req.Repository + ":" + req.Tag
	if len(result.Warnings) > 0 {
		return s.writeOutcome(w, r, web.Outcome{Heading: "The image was promoted", Warnings: result.Warnings, Back: page})
	}
	return redirectSeeOther(w, page)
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
