package fleet

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// maxNamedSites limits the names in an admin.SiteCount and an admin.WithdrawnAtSites.
	maxNamedSites = 20
	// ownSitesTimeout limits how long a report to this mesh's centre waits for an evaluation of the pins.
	ownSitesTimeout = 3 * time.Second
)

// CountOwnSites returns what this mesh tells its own centre about its sites. It asks no other node, so a site may count
// as behind for some minutes too long.
func (c *Centre) CountOwnSites(ctx context.Context) (own sitelist.OwnSites) {
	total := c.CountSites()
	if total == 0 {
		return own
	}
	unknown := sitelist.OwnSites{Count: total, Behind: total}
	ctx, cancel := context.WithTimeout(ctx, ownSitesTimeout)
	defer cancel()
	e, err := c.awaitEvaluation(ctx) // by an earlier one, the sites would seem to have a release that has just arrived
	if err != nil {
		return unknown
	}
	views, err := c.viewSites(e, admin.SiteSelector{Site: "*"})
	if err != nil {
		return unknown
	}
	own.Count = len(views)
	for _, v := range views {
		if !v.isUpToDate() {
			own.Behind++
		}
		if v.known.Report.OwnSites.Count > 0 {
			own.Centres++
		}
	}
	return own
}

// judgeOwnSites returns what the site has reported of its own sites. They are all behind while the site itself is.
func (v siteView) judgeOwnSites() sitelist.OwnSites {
	own := v.known.Report.OwnSites
	if !v.isUpToDate() {
		own.Behind = own.Count
	}
	return own
}

// sumIndirectSites adds up what the surveyed sites have reported of their own sites.
func (found survey) sumIndirectSites() (sum admin.IndirectSites) {
	for _, v := range found.sites {
		own := v.judgeOwnSites()
		if own.Count == 0 {
			continue
		}
		sum.Sites.Count += own.Count
		sum.Sites.Behind += own.Behind
		sum.Sites.Centres += own.Centres
		sum.Below.Count++
		if len(sum.Below.Names) < maxNamedSites {
			sum.Below.Names = append(sum.Below.Names, v.site.name)
		}
	}
	return sum
}
