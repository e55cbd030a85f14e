package admin

import (
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// IndirectSites adds up what some sites have last reported of their own sites, which no other count includes.
type IndirectSites struct {
	Sites sitelist.OwnSites `json:"sites"`
	Below SiteCount         `json:"below"` // the sites that they follow
}

// Describe returns a remark to show beside a count of sites, or "" if there are no such sites.
func (s IndirectSites) Describe() string {
	if s.Sites.Count == 0 {
		return ""
	}
	return "not counted: " + s.describePlace() + ", " + s.Sites.DescribeProgress() + "; flotilla edge list there shows them"
}

// DescribeConfirmations is Describe for blocks, which a site confirms only once its own sites have.
func (s IndirectSites) DescribeConfirmations() string {
	if s.Sites.Count == 0 {
		return ""
	}
	return "confirmations also cover " + s.describePlace() + ": a site confirms only after its downstream sites have"
}

func (s IndirectSites) describePlace() string {
	const maxNames = 5
	place := Pluralize(s.Below.Count, "site", "sites")
	if s.Below.Count <= min(len(s.Below.Names), maxNames) {
		place = strings.Join(s.Below.Names, " and ")
	}
	return Pluralize(s.Sites.Count, "site", "sites") + " downstream of " + place
}

// FleetOverview is what the first page shows of a centre. A part is zero if it is not known, or the viewer may not see it.
type FleetOverview struct {
	Releases  []ReleaseGroup // each with only its current release
	Sites     *SiteList      // with those that need an operator, the worst first
	Indirect  IndirectSites
	Withdrawn WithdrawnAtSites
	// RunningBlocked has the sites that run a blocked image, sorted by name.
	RunningBlocked []SiteRunningBlocked
}

// WithdrawnAtSites describes the sites that may still serve an image that was taken back or blocked.
type WithdrawnAtSites struct {
	Count int
	Sites []WithdrawnAtSite // the first 20, sorted by name
}

// WithdrawnAtSite is one of those sites.
type WithdrawnAtSite struct {
	LingeringSite
	Images     []ReleaseImage // the first 3; their State is ImageBlocked, or empty for one that was taken back
	MoreImages int
}
