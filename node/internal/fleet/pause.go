package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxNamedOlderSites limits the sites that the warning of a pause names.
const maxNamedOlderSites = 10

// PauseSites tells the sites to copy their lists, but to move and remove no tag until ResumeSites. With holdsNewTags, they
// also keep new tags out of their tag lists. A second pause never ends that.
func (c *Centre) PauseSites(ctx context.Context, actor string, sites admin.SiteSelector, holdsNewTags bool) (admin.SitesChanged, error) {
	// Older members would call a staged site failing.
	if c.cfg.FeatureLevel() < metadata.LevelLifecycle {
		return admin.SitesChanged{}, oci.ErrUnsupported.Because("sites can be paused only once all members run %s", oci.DescribeLevel(metadata.LevelLifecycle))
	}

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

	var older []string
	for _, v := range views {
		if v.ignoresHeldTags() || (holdsNewTags && v.listsAllTags()) {
			older = append(older, v.site.name)
		}
	}
	if len(older) > 0 {
		slices.Sort(older)
		warnings = append(warnings, fmt.Sprintf("sites before version 0.10.0 ignore --hold-new-tags; upgrade %s", admin.AbbreviateNames(older, maxNamedOlderSites)))
	}
	return warnings, nil
}

// selectsNewTags reports whether a push can add a tag to what the pin selects in a repository.
func selectsNewTags(p admin.SitePin) bool {
	return p.List == "" && (p.Tag == "" || strings.Contains(p.Tag, "*"))
}

// listsAllTags reports whether the site last ran a version before 0.10.0, whose tag lists omit neither blocked nor held tags.
func (v siteView) listsAllTags() bool {
	var minor int
	_, err := fmt.Sscanf(v.known.Report.Version, "v0.%d.", &minor)
	return err == nil && minor < 10
}

func (v siteView) ignoresHeldTags() bool { return v.site.Settings.HoldsNewTags() && v.listsAllTags() }

// ListSitesWithBlockedTags returns the sites of the class whose tag lists include the tags of blocked images.
func (c *SiteClass) ListSitesWithBlockedTags() (names []string) {
	for _, v := range c.members {
		if v.listsAllTags() {
			names = append(names, v.site.name)
		}
	}
	return names
}

// CountSitesHoldingTags returns how many sites of the class keep new tags out of their tag lists.
func (c *SiteClass) CountSitesHoldingTags() (n int) {
	for _, v := range c.members {
		if v.site.Settings.HoldsNewTags() && !v.listsAllTags() {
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
		return "its node version cannot pause, so its tags keep switching: upgrade it"
	case v.ignoresHeldTags():
		return "paused, but its node version ignores --hold-new-tags: upgrade it"
	case v.site.Settings.HoldsNewTags():
		return "paused, and new tags are withheld"
	}
	return "paused"
}
