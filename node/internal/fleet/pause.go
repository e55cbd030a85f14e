package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// PauseSites tells the sites to copy their lists, but to move and remove no tag until ResumeSites. With holdsNewTags, they
// also keep new tags out of their tag lists. A second pause never ends that.
func (c *Centre) PauseSites(ctx context.Context, actor string, sites admin.SiteSelector, holdsNewTags bool) (admin.SitesChanged, error) {
	result, err := c.changeProfiles(ctx, actor, sites, func(s *site) (admin.SiteProfile, error) {
		profile := s.SiteProfile
		profile.Settings = profile.Settings.WithPause()
		if holdsNewTags {
			profile.Settings = profile.Settings.WithNewTagsHeld()
		}
		return profile, nil
	})
	if err != nil {
		return result, err
	}

	// The pause is stored, so a failure to read the sites must not make it look failed.
	warnings, err := c.describeTagsPastPause(sites, holdsNewTags)
	if err != nil {
		warnings = []string{fmt.Sprint("cannot tell whether new tags will appear at the paused sites: ", err)}
	}
	result.Warnings = append(result.Warnings, warnings...)
	result.HoldsNewTags = holdsNewTags
	return result, nil
}

// describeTagsPastPause returns warnings about the paused sites at which a version range would still move on. It takes
// holdsNewTags beside the sites' settings, because a dry run has not stored it.
func (c *Centre) describeTagsPastPause(sites admin.SiteSelector, holdsNewTags bool) (warnings []string, _ error) {
	pins, err := c.pinTable().Rows(c.cfg.Settings)
	if err != nil {
		return nil, err
	}

	views, err := c.viewSites(c.published.Load().evaluation, sites)
	if err != nil {
		return nil, err
	}

	for _, row := range pins {
		isUnheld := func(v siteView) bool {
			return !holdsNewTags && !v.site.Settings.HoldsNewTags() && v.site.isSelectedBy(row.Value.Selector())
		}
		if selectsNewTags(row.Value) && slices.ContainsFunc(views, isUnheld) {
			warnings = append(warnings, fmt.Sprintf(
				"new tags of the pin %s still appear at paused sites, where semver ranges can select them; to prevent that, pause with --hold-new-tags", row.Value))
			break
		}
	}

	if outdated := listOutdated(views); len(outdated) > 0 {
		const text = "sites with an outdated version may ignore the pause or --hold-new-tags; upgrade %s"
		warnings = append(warnings, fmt.Sprintf(text, admin.AbbreviateNames(outdated, maxNamedOutdatedSites)))
	}
	return warnings, nil
}

// selectsNewTags reports whether a push can add a tag to what the pin selects in a repository.
func selectsNewTags(p admin.SitePin) bool {
	return p.List == "" && (p.Tag == "" || strings.Contains(p.Tag, "*"))
}

// CountSitesHoldingTags returns how many sites of the class are known to keep new tags out of their tag lists.
func (c *SiteClass) CountSitesHoldingTags() (n int) {
	for _, v := range c.members {
		if v.site.Settings.HoldsNewTags() && !v.isOutdated() {
			n++
		}
	}
	return n
}

// pause returns admin.Site.Pause. A report on an earlier list counts if no list without the pause has left since.
func (v siteView) pause() string {
	if !v.site.Settings.IsPaused() {
		return ""
	}
	if v.known.reportedList() == "" || v.hasOtherMachine() {
		return admin.PauseRequested
	}
	for _, hash := range v.sent.listSince(v.known.reportedList(), v.known.SentCount) {
		if list := v.site.lists.find(hash); !list.isPaused || list.holdsNewTags != v.site.Settings.HoldsNewTags() {
			return admin.PauseRequested
		}
	}
	if v.known.Report.Paused {
		return admin.PauseConfirmed
	}
	return admin.PauseUnsupported
}

// isStaged reports whether the last report proves that only the pause keeps the site from serving its current list.
func (v siteView) isStaged() bool {
	return v.known.Report.Reason == sitelist.ReasonStaged && v.isReportCurrent() && v.pause() == admin.PauseConfirmed
}

// describePause returns what to add to the details of a paused site.
func (v siteView) describePause() string {
	switch pause := v.pause(); {
	case pause == admin.PauseRequested:
		return "it has not confirmed the pause yet"
	case pause == admin.PauseUnsupported:
		return "its report does not confirm the pause, so its tags may keep switching"
	case v.site.Settings.HoldsNewTags() && v.isOutdated():
		return "paused, but it may ignore --hold-new-tags"
	case v.site.Settings.HoldsNewTags():
		return "paused, and new tags are withheld"
	}
	return "paused"
}
