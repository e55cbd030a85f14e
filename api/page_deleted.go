package api

import (
	"errors"
	"net/http"
	"slices"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These constants limit the deleted tags and images on a repository's page. Its filter applies before them.
const (
	maxDeletionsShown  = 25  // of tags, and of images
	maxHistorySearched = 500 // history entries
)

// addDeletedTags adds the most recently deleted tags that match the view's filter, and have not been set again.
func (s *server) addDeletedTags(view *web.Repository, r *http.Request) error {
	isWanted := func(tag string) bool { return containsFold(tag, view.Filter) }
	found, err := s.Catalog.History(r.Context(), 0, maxHistorySearched, func(repo string, tags []string) bool {
		return repo == view.Name && (view.Filter == "" || slices.ContainsFunc(tags, isWanted))
	})
	if err != nil {
		return err
	}
	if found.More || slices.ContainsFunc(found.Items, deletesContent) {
		s.addDeletedImages(view, r)
	}

	seen := map[string]bool{}
	removed := slices.DeleteFunc(found.Items, func(c metadata.NameChange) bool {
		last := c.Kind == metadata.TagRemoved && !seen[c.Tags[0]]
		for _, tag := range c.Tags {
			seen[tag] = true
		}
		return !last
	})
	view.OmitsDeletions = view.OmitsDeletions || found.More || len(removed) > maxDeletionsShown
	view.Undo = s.toChangeViews(r, removed[:min(len(removed), maxDeletionsShown)])

	justDeleted := r.URL.Query().Get("deleted")
	if i := slices.IndexFunc(view.Undo, func(c web.Change) bool { return c.Tag() == justDeleted }); i >= 0 {
		view.Gone = new(view.Undo[i])
		view.Undo = slices.Delete(view.Undo, i, i+1)
	}
	return nil
}

// serveDeletedRepositoryPage lists the deleted images of a repository that no longer exists. Without any, it
// returns notFound.
func (s *server) serveDeletedRepositoryPage(w http.ResponseWriter, r *http.Request, view web.Repository, notFound error) error {
	s.addDeletedImages(&view, r)
	if len(view.Deleted) == 0 {
		return notFound
	}
	view.IsDeleted = true
	return s.pages.Write(w, http.StatusNotFound, view)
}

// addDeletedImages adds the most recently deleted images that match the view's filter and can be brought back, without
// their platforms and attachments.
func (s *server) addDeletedImages(view *web.Repository, r *http.Request) {
	deleted, _, err := s.planUndelete(r)
	if err != nil { // the page is of use without them
		return
	}

	isWanted := func(tag string) bool { return containsFold(tag, view.Filter) }
	images := slices.DeleteFunc(deleted.Images, func(image admin.UndeletedImage) bool {
		return image.Until.IsZero() || (view.Filter != "" && !slices.ContainsFunc(image.Tags, isWanted))
	})
	view.MayUndelete = s.mayUndelete(r, view.Name)
	view.OmitsDeletions = deleted.More || len(images) > maxDeletionsShown
	view.Deleted = images[:min(len(images), maxDeletionsShown)]
}

// handleUndeleteForm handles POST /undelete?repo=&ref=, which brings back a deleted image, tag or blob.
func (s *server) handleUndeleteForm(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	text := mux.Vars(r)["reference"]
	if text == "" {
		return oci.ErrUnsupported.Because("ref must name an image")
	}

	result, err := s.undeleteSelected(w, r)
	// The same form may have reached another node first.
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrConflict) {
		if page := s.findPageOfRestored(r, repo, text); page != "" {
			return redirectSeeOther(w, page)
		}
	}
	if err != nil {
		return err
	}

	restored := result.Images[0]
	if restored.Blob || !s.isAllowedOrOperator(r, repo, auth.Pull) {
		return redirectSeeOther(w, "/images/"+repo)
	}
	return redirectSeeOther(w, "/images/"+repo+"@"+restored.Digest.String())
}

// findPageOfRestored returns the page of the image or blob with a digest if repo has it, and otherwise "". A tag does
// not count, because a push may have set it to another image.
func (s *server) findPageOfRestored(r *http.Request, repo, text string) string {
	d, err := oci.ParseDigest(text)
	if err != nil {
		return ""
	}
	if _, err := s.Catalog.Manifest(r.Context(), repo, oci.Reference{Digest: d}); err == nil {
		return "/images/" + repo + "@" + text
	}
	if _, err := s.Catalog.BlobHere(repo, d); err == nil {
		return "/images/" + repo
	}
	return ""
}
