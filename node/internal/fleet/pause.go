package fleet

import (
	"context"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// PauseSites tells the sites to copy their lists, but to move and remove no tag until ResumeSites. holdsNewTags says
// whether they keep new tags out of their tag lists, also if they are paused already.
func (c *Centre) PauseSites(ctx context.Context, actor string, sites admin.SiteSelector, holdsNewTags bool) (admin.SitesChanged, error) {
	result, err := c.changeProfiles(ctx, actor, sites, func(s *site) (admin.SiteProfile, error) {
		profile := s.SiteProfile
		if holdsNewTags {
			profile.Settings = profile.Settings.WithNewTagsHeld()
			return profile, nil
		}

		if profile.Settings.HoldsNewTags() {
			profile.Settings.Resume = sitelist.Resume{} // it holds the mark, which WithPause would keep
		}
		profile.Settings = profile.Settings.WithPause()
		return profile, nil
	})
	if err != nil {
		return result, err
	}

	result.Warnings = append(result.Warnings, c.warnOfIgnoredPause(sites)...)
	result.HoldsNewTags = holdsNewTags
	return result, nil
}

// warnOfIgnoredPause names the selected sites that are too old to obey a pause in full. It returns no error, because
// the pause is stored, and must not look failed.
func (c *Centre) warnOfIgnoredPause(sites admin.SiteSelector) []string {
	views, err := c.viewSites(c.published.Load().evaluation, sites)
	if err != nil {
		return []string{fmt.Sprint("cannot tell whether all sites support the pause: ", err)}
	}

	outdated := listOutdated(views)
	if len(outdated) == 0 {
		return nil
	}

	names := admin.AbbreviateNames(outdated, maxNamedOutdatedSites)
	return []string{"sites with an outdated version may ignore the pause, or list new tags; upgrade " + names}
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
	case !v.site.Settings.HoldsNewTags():
		return "paused, but it lists new tags"
	case v.isOutdated():
		return "paused, but its outdated version may list new tags"
	}
	return "paused"
}
