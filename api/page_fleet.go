package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

const (
	// homeSurveyTimeout keeps a silent member from holding up the page that tells of it.
	homeSurveyTimeout = 3 * time.Second
	// largeFleetRefreshSeconds replaces homeRefreshSeconds beyond maxRefreshedSites.
	largeFleetRefreshSeconds = 300
	// maxRankedSites limits the sites among which the home page chooses the worst.
	maxRankedSites = 500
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
	if s.fleet.CountSites() > maxRefreshedSites {
		view.Every = largeFleetRefreshSeconds
	}
	ctx, cancel := context.WithTimeout(r.Context(), homeSurveyTimeout)
	defer cancel()
	var survey sync.WaitGroup
	defer survey.Wait()
	if view.HasSites {
		survey.Go(func() { view.Sites = s.listSitesInTrouble(ctx) })
	}
	list, err := s.Admin.Releases.ListReleases(ctx, viewer, admin.ReleaseQuery{Limit: 1})
	if err == nil && ctx.Err() == nil {
		view.Releases = list.Groups
	}
}

// listSitesInTrouble returns the sites that need an operator, the worst first, or nil if that is not known.
func (s *server) listSitesInTrouble(ctx context.Context) *admin.SiteList {
	states := []string{admin.SiteCloned, admin.SiteFailing, admin.SiteHeld, admin.SiteOffline}
	list, err := s.fleet.ListSites(ctx, admin.SiteQuery{SiteSelector: admin.SiteSelector{Site: "*"}, States: states, Limit: maxRankedSites})
	if err != nil {
		return nil
	}
	rank := func(site admin.Site) int {
		if site.State == admin.SiteOffline && site.Complete {
			return len(states)
		}
		return slices.Index(states, site.State)
	}
	slices.SortStableFunc(list.Sites, func(a, b admin.Site) int { return rank(a) - rank(b) })
	return &list
}
