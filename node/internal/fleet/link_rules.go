package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// ignoredLinkRules says what a site of version 0.10.0 does instead of obeying its link rules.
const ignoredLinkRules = "downloads without waiting for an unmetered link, and uses at most 1/31 of a monthly budget each day"

// listWaits returns sitelist.List.Waits for the images that pins have given. Of the pins that select a tag, the one with
// the shortest wait decides.
func listWaits(pins []*offer.Result, images []sitelist.Image) (waits []sitelist.UnmeteredWait) {
	if !slices.ContainsFunc(pins, func(p *offer.Result) bool { return p.WaitForUnmetered > 0 }) {
		return nil
	}

	shortest := map[sitelist.Name]time.Duration{}
	for _, p := range pins {
		for _, repo := range p.Repos {
			for _, image := range slices.Concat(repo.Images, repo.Fallback) {
				if wait, isKnown := shortest[image.Name()]; !isKnown || p.WaitForUnmetered < wait {
					shortest[image.Name()] = p.WaitForUnmetered
				}
			}
		}
	}

	tags := map[string]map[time.Duration][]string{} // by repository and wait
	for _, image := range images {
		if oci.SubjectOfTag(image.Tag, image.Digest) != "" { // it waits with its subject
			continue
		}
		if tags[image.Repo] == nil {
			tags[image.Repo] = map[time.Duration][]string{}
		}
		wait := shortest[image.Name()]
		tags[image.Repo][wait] = append(tags[image.Repo][wait], image.Tag)
	}

	for _, repo := range slices.Sorted(maps.Keys(tags)) {
		for _, wait := range slices.Sorted(maps.Keys(tags[repo])) {
			switch {
			case wait == 0:
			case len(tags[repo]) == 1: // every answer repeats the waits, so they name as few tags as possible
				waits = append(waits, sitelist.UnmeteredWait{Repo: repo, For: wait})
			default:
				waits = append(waits, sitelist.UnmeteredWait{Repo: repo, Tags: tags[repo][wait], For: wait})
			}
		}
	}
	return waits
}

// editBudget returns the settings with the budget that edit names.
func editBudget(s sitelist.Settings, edit admin.SiteEdit) (sitelist.Settings, error) {
	if edit.Budget != nil && edit.MonthlyBudget != nil {
		return s, oci.ErrUnsupported.Because("a site has a daily budget or a monthly one, not both")
	}

	monthly, day := s.MonthlyBudget, cmp.Or(s.BudgetDay, 1)
	setIfGiven(&monthly, edit.MonthlyBudget)
	setIfGiven(&day, edit.BudgetDay)
	switch {
	case monthly != 0 && edit.Budget == nil:
		return s.WithMonthlyBudget(monthly, day), nil
	case edit.BudgetDay != nil:
		return s, oci.ErrUnsupported.Because("--budget-day needs a monthly budget at each selected site, such as --budget 2GiB/month")
	case edit.MonthlyBudget != nil:
		s.Budget = 0
	}

	setIfGiven(&s.Budget, edit.Budget)
	s.MonthlyBudget = 0
	s.BudgetDay = 0
	return s, nil
}

// checkBudgetLevel refuses a monthly budget while a member would ignore it.
func (c *Centre) checkBudgetLevel(edit admin.SiteEdit) error {
	if edit.MonthlyBudget == nil || *edit.MonthlyBudget == 0 {
		return nil
	}
	return c.cfg.Catalog.CheckLevel(metadata.LevelWaiting, "a monthly budget")
}

// mayIgnoreLinkRules reports whether the site polls with a version that does not know link rules.
func (v siteView) mayIgnoreLinkRules() bool {
	return v.site.isEnrolled() && !v.known.Reported.IsZero() && !v.known.isFromInventory() && !v.known.Report.LinkRules
}

// ignoresLinkRules reports whether the site has link rules that it cannot obey.
func (v siteView) ignoresLinkRules() bool {
	return v.list.linkRules != "" && v.list.linkRules != sitelist.NoLinkRules && v.mayIgnoreLinkRules()
}

// warnOfIgnoredLinkRules names the selected sites that cannot obey link rules.
func (c *Centre) warnOfIgnoredLinkRules(sites admin.SiteSelector) []string {
	views, err := c.viewSites(c.published.Load().evaluation, sites)
	if err != nil {
		return []string{fmt.Sprint("cannot tell whether all sites support the setting: ", err)}
	}

	var names []string
	for _, v := range views {
		if v.mayIgnoreLinkRules() {
			names = append(names, v.site.name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"a site before version 0.11.0 " + ignoredLinkRules + "; upgrade " + admin.AbbreviateNames(names, maxNamedOutdatedSites)}
}

// findUsedOfBudget returns what the site had used of its budget at its last report, or 0 if that day or month has ended.
func (v siteView) findUsedOfBudget(location *time.Location) int64 {
	limits := v.listObeyedLimits()
	then, _ := limits.BudgetPeriod(v.known.Reported.In(location))
	now, _ := limits.BudgetPeriod(v.at.In(location))
	switch {
	case then != now:
		return 0
	case limits.MonthlyBudget > 0:
		return v.known.Report.BytesThisMonth
	}
	return v.known.Report.BytesToday
}

// listObeyedLimits returns the site's settings as its version understands them.
func (v siteView) listObeyedLimits() sitelist.Settings {
	limits := v.site.Settings
	if v.mayIgnoreLinkRules() {
		limits.MonthlyBudget = 0
	}
	return limits
}

// waitsForUnmetered reports whether the site would leave an image of those pins to an unmetered link.
func (v siteView) waitsForUnmetered(pins []*offer.Result) bool {
	isImmediate := func(p *offer.Result) bool { return p.WaitForUnmetered == 0 }
	return len(pins) > 0 && !slices.ContainsFunc(pins, isImmediate) && !v.mayIgnoreLinkRules()
}
