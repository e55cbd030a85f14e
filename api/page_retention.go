package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/metadata"
)

// serveRetentionPage handles GET /retention. The page does not refresh itself, because it reads all tags.
func (s *server) serveRetentionPage(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.Retention.RetentionStatus(r.Context())
	if err != nil {
		return err
	}
	status.DueTags = status.DueTags[:min(len(status.DueTags), rowsPerPage)]
	view := web.Retention{Frame: s.newPageFrame(r, "Retention"), RetentionStatus: status}
	view.Here = "/retention"
	return s.pages.Write(w, http.StatusOK, view)
}

// explainRetentionOfTagRows returns why retention keeps or removes each tag that the repository page lists.
func (s *server) explainRetentionOfTagRows(r *http.Request, view web.Repository) web.TagReasons {
	var tags []metadata.TagDetails
	for _, row := range view.Tags {
		if tag, err := s.Catalog.TagHere(view.Name, row.Name); err == nil && tag.Name != "" {
			tags = append(tags, tag)
		}
	}
	return s.explainTagRetention(r, view.Name, tags...)
}
