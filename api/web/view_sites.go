package web

import (
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// maxSiteTags limits the listed tags on a site's page; a list may have 10,000.
const maxSiteTags = 200

// Sites is one page of the sites that follow the mesh.
type Sites struct {
	Frame
	Filter  SiteFilter
	Problem string // why Filter is invalid; the list is then empty
	admin.SiteList
}

// SiteFilter is the query of the list of sites, as the user typed it. Empty fields select all.
type SiteFilter struct {
	Name   string // a part of the name, or a pattern
	Labels string // each KEY=VALUE, separated by commas or spaces
	State  string
	After  string // the last site of the previous page
}

func (f SiteFilter) formatURL() string {
	query := url.Values{}
	for key, value := range map[string]string{"site": f.Name, "label": f.Labels, "state": f.State, "after": f.After} {
		if value != "" {
			query.Set(key, value)
		}
	}
	return (&url.URL{Path: "/sites", RawQuery: query.Encode()}).String()
}

func formatSitesURL(sites admin.SiteSelector) string {
	return SiteFilter{Name: sites.Site, Labels: strings.Join(sites.Labels, ",")}.formatURL()
}

// URLOfState returns the first page of the selected sites in a state, or in any state for "".
func (s Sites) URLOfState(state string) string {
	return SiteFilter{Name: s.Filter.Name, Labels: s.Filter.Labels, State: state}.formatURL()
}

// NextURL returns the following page.
func (s Sites) NextURL() string {
	s.Filter.After = s.Next
	return s.Filter.formatURL()
}

// Total returns the number of selected sites in all states.
func (s Sites) Total() (n int) {
	for _, count := range s.Counts {
		n += count
	}
	return n
}

// States returns the states that have a site, and the one in the filter.
func (s Sites) States() []string {
	return slices.DeleteFunc(admin.SiteStates(), func(state string) bool { return s.Counts[state] == 0 && state != s.Filter.State })
}

// Site is the page of one site.
type Site struct {
	Frame
	admin.SiteDetails
	Logbook Logbook
}

// ShownTags returns how many of the listed tags the page shows.
func (s Site) ShownTags() int { return min(len(s.Listed), maxSiteTags) }

// maxSitesInTrouble limits the sites that the home page names.
const maxSitesInTrouble = 6

// listUnstagedTags returns the incomplete tags for which a site waits for more than the end of its pause.
func listUnstagedTags(site admin.Site) []sitelist.IncompleteImage {
	isStaged := func(image sitelist.IncompleteImage) bool { return image.Reason == sitelist.ReasonStaged }
	return slices.DeleteFunc(slices.Clone(site.Report.Incomplete), isStaged)
}

// describeService returns "serves" with the site's versions. It claims less if the site may have switched since its report.
func describeService(site admin.Site) string {
	if site.Serves == "" {
		return ""
	}
	mayHaveSwitched := site.Outdated || site.State == admin.SiteOffline || strings.HasSuffix(site.Serves, admin.StaleReportNote)
	if mayHaveSwitched && !site.Complete {
		return "last reported " + site.DescribeServes()
	}
	return "serves " + site.DescribeServes()
}

// cssClassOfSiteState returns the classes that give a site's state the colour of its phase in the bar of a rollout.
func cssClassOfSiteState(state string) string {
	phase := admin.PhaseWaiting
	switch state {
	case admin.SiteComplete:
		phase = admin.PhaseServing
	case admin.SiteStaged:
		phase = admin.PhaseStaged
	case admin.SiteCopying:
		phase = admin.PhaseDownloading
	case admin.SiteOffline:
		phase = admin.PhaseUnreachable
	case admin.SiteHeld, admin.SiteFailing, admin.SiteCloned:
		phase = admin.PhaseStuck
	}
	return "phase " + string(phase)
}

func (Sites) templateName() string { return "sites" }
func (Site) templateName() string  { return "site" }
