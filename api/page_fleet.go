package api

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

const (
	// homeSurveyTimeout keeps a silent member from holding up the page that tells of it.
	homeSurveyTimeout = 3 * time.Second
	// largeFleetRefreshSeconds replaces homeRefreshSeconds beyond maxRefreshedSites.
	largeFleetRefreshSeconds = 300
)

// overviewReader returns what web.Home shows of a centre.
type overviewReader interface {
	ReadOverview(ctx context.Context, viewer ReleaseViewer) admin.FleetOverview
}

// addFleet adds the current releases and the sites that need attention, as far as the client may see them. The page is of
// use without either.
func (s *server) addFleet(w http.ResponseWriter, r *http.Request, view *web.Home) {
	if !view.HasReleases || view.Mesh == nil || s.overview == nil {
		return
	}
	viewer, err := s.newReleaseViewer(w, r)
	if err != nil {
		return
	}
	if s.fleet.CountSites() > maxRefreshedSites {
		view.Every = largeFleetRefreshSeconds
	}
	ctx, cancel := context.WithTimeout(r.Context(), homeSurveyTimeout)
	defer cancel()
	overview := s.overview.ReadOverview(ctx, viewer)
	view.Releases = overview.Releases
	view.Sites = overview.Sites
	view.Indirect = overview.Indirect
	view.Withdrawn = overview.Withdrawn
	view.RunningBlocked = overview.RunningBlocked
}
