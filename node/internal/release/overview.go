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
// serves both, because its answers grow with the fleet.
func (s *Service) ReadOverview(ctx context.Context, viewer api.ReleaseViewer) (overview admin.FleetOverview) {
	found, err := s.ClassifySites(ctx, admin.SiteSelector{Site: "*"})
	if err != nil || found.Selected == 0 {
		return overview
	}
	surveyed := *s
	surveyed.ClassifySites = func(context.Context, admin.SiteSelector) (fleet.SiteClasses, error) { return found, nil }
	if list, err := surveyed.ListReleases(ctx, viewer, admin.ReleaseQuery{Limit: 1}); err == nil {
		overview.Releases = list.Groups
	}
	overview.Indirect = redactIndirect(found.Indirect, viewer)
	if !viewer.SeesSiteNames {
		return overview
	}
	overview.RunningBlocked = found.ListRunningBlocked()
	if withdrawn, err := found.FindWithdrawn(); err == nil {
		overview.Withdrawn = withdrawn
	}
	states := []string{admin.SiteCloned, admin.SiteFailing, admin.SiteHeld, admin.SiteOffline}
	sites, err := found.ListSites(states, maxRankedSites)
	if err != nil {
		return overview
	}
	rank := func(site admin.Site) int {
		if site.State == admin.SiteOffline && site.Complete {
			return len(states)
		}
		return slices.Index(states, site.State)
	}
	slices.SortStableFunc(sites.Sites, func(a, b admin.Site) int { return rank(a) - rank(b) })
	overview.Sites = &sites
	return overview
}
