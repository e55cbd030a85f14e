package api

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/web"
)

const (
	// homeSurveyTimeout keeps a silent member from holding up the page that tells of it.
	homeSurveyTimeout = 3 * time.Second
	// largeFleetRefreshSeconds replaces homeRefreshSeconds beyond maxRefreshedSites.
	largeFleetRefreshSeconds = 300
)

// addFleet adds the current releases and the sites that need attention, as far as the client may see them. The page is of
// use without either.
func (s *server) addFleet(w http.ResponseWriter, r *http.Request, view *web.Home) {
	if !view.HasReleases || view.Mesh == nil {
		return
	}
	viewer, err := s.newReleaseViewer(w, r)
	if err != nil {
		return
	}
	if s.Fleet.CountSites() > maxRefreshedSites {
		view.Every = largeFleetRefreshSeconds
	}
	ctx, cancel := context.WithTimeout(r.Context(), homeSurveyTimeout)
	defer cancel()
	overview := s.Admin.Releases.ReadOverview(ctx, viewer)
	view.Releases = overview.Releases
	view.Sites = overview.Sites
	view.Indirect = overview.Indirect
	view.Withdrawn = overview.Withdrawn
	view.RunningBlocked = overview.RunningBlocked
}
