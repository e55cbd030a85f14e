package release

import (
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// maxRankedSites limits the sites among which an overview chooses the worst.
const maxRankedSites = 500

// ReadOverview returns the current release of each group, and the sites that need an operator, the worst first. One survey
// serves both, because its answers grow with the fleet. A result is nil if it is not known, or the viewer may not see it.
func (s *Service) ReadOverview(ctx context.Context, viewer api.ReleaseViewer) (groups []admin.ReleaseGroup, _ *admin.SiteList) {
	found, err := s.ClassifySites(ctx, admin.SiteSelector{Site: "*"})
	if err != nil || found.Selected == 0 {
		return nil, nil
	}
	surveyed := *s
	surveyed.ClassifySites = func(context.Context, admin.SiteSelector) (fleet.SiteClasses, error) { return found, nil }
	if list, err := surveyed.ListReleases(ctx, viewer, admin.ReleaseQuery{Limit: 1}); err == nil {
		groups = list.Groups
	}
	if !viewer.SeesSiteNames {
		return groups, nil
	}
	states := []string{admin.SiteCloned, admin.SiteFailing, admin.SiteHeld, admin.SiteOffline}
	sites, err := found.ListSites(states, maxRankedSites)
	if err != nil {
		return groups, nil
	}
	rank := func(site admin.Site) int {
		if site.State == admin.SiteOffline && site.Complete {
			return len(states)
		}
		return slices.Index(states, site.State)
	}
	slices.SortStableFunc(sites.Sites, func(a, b admin.Site) int { return rank(a) - rank(b) })
	return groups, &sites
}
