package api

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// getEdgeStatus handles GET /flotilla/v1/edge/status?repo=.
func (s *server) getEdgeStatus(w http.ResponseWriter, r *http.Request) error {
	repo := r.URL.Query().Get("repo")
	if err := oci.CheckName(repo); repo != "" && err != nil {
		return err
	}
	status, err := s.Admin.Site.EdgeStatus(r.Context())
	if err != nil {
		return err
	}
	if repo != "" {
		status.Access = s.Admin.Site.CheckCentreAccess(r.Context(), repo)
	}
	return writeJSON(w, http.StatusOK, status)
}

// getEdgeLink handles GET /flotilla/v1/edge/link.
func (s *server) getEdgeLink(w http.ResponseWriter, r *http.Request) error {
	link, err := s.Admin.Site.ReadLink(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, link)
}

// setEdgeLink handles PUT /flotilla/v1/edge/link.
func (s *server) setEdgeLink(w http.ResponseWriter, r *http.Request) error {
	var change admin.EdgeLinkChange
	if err := decodeJSONBody(r, &change); err != nil {
		return err
	}
	state := requestStateFrom(r)
	link, isRepeated, err := s.Admin.Site.SetLink(r.Context(), state.accountName, change)
	if err != nil {
		return err
	}

	state.auditAttrs = append(state.auditAttrs, slog.Bool("unmetered", link.Unmetered))
	if isRepeated {
		state.action = "" // a timer repeats the request each minute, which would drown the audit log
	}
	return writeJSON(w, http.StatusOK, link)
}

// addSiteState adds to the home page whether the mesh is a site, which every client may know, as with /readyz. The
// status is only for those who may GET /flotilla/v1/edge/status.
func (s *server) addSiteState(ctx context.Context, view *web.Home) {
	const example = "alpine" // the repository in the page's commands
	view.RefusesExample = s.isMirrored(example) && s.Mirror.Pushes(example) != nil
	view.IsSite, _ = s.Admin.Site.CheckStocked()
	if !view.IsSite || !view.Admin {
		return
	}
	status, err := s.Admin.Site.SummarizeEdge(ctx)
	if err != nil {
		s.Log.Debug("cannot read the state of the site", "error", err)
		return
	}
	view.Site = &status
}
