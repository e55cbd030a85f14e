package fleet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Switch is a planned change of the list of a SiteClass.
type Switch struct {
	Targets       map[sitelist.Name]digest.Digest
	IgnoresPause  bool // it is a resume, or the recall of an image that the sites serve
	IgnoresLimits bool // it is such a recall
}

// PredictFollowing returns the sorted names of the sites by when they will serve all targets.
func (c *SiteClass) PredictFollowing(change Switch) map[admin.FollowTime][]string {
	p := prediction{Switch: change, class: c, locations: map[string]*time.Location{}}
	tagged := c.listTaggedImages()
	for name, d := range c.addGroupMates(change.Targets) {
		p.movesTag = p.movesTag || c.FindServed(name) != d
		if !tagged[oci.ImageID{Repository: name.Repo, Digest: d}] {
			p.untagged = append(p.untagged, oci.ImageID{Repository: name.Repo, Digest: d})
		}
	}
	p.isKeptAmbiguous = c.hasListedElsewhere(p.untagged)
	names := map[admin.FollowTime][]string{}
	for _, v := range c.members {
		when := p.predictSite(v)
		names[when] = append(names[when], v.site.name)
	}
	return names
}

// addGroupMates returns targets with the listed images that switch together with one of them, and so can hold it up.
func (c *SiteClass) addGroupMates(targets map[sitelist.Name]digest.Digest) map[sitelist.Name]digest.Digest {
	isChanged := map[string]bool{}
	for name := range targets {
		image, _ := c.FindListed(name)
		isChanged[image.Group] = image.Group != ""
	}
	all := map[sitelist.Name]digest.Digest{}
	for _, image := range c.ListImages() {
		if isChanged[image.Group] && !image.IsBlocked() && oci.SubjectOfTag(image.Tag, image.Digest) == "" {
			all[image.Name()] = image.Digest
		}
	}
	maps.Copy(all, targets)
	return all
}

// listTaggedImages returns the images that the sites serve or have staged under any tag.
func (c *SiteClass) listTaggedImages() map[oci.ImageID]bool {
	tagged := map[oci.ImageID]bool{}
	for _, image := range c.ListImages() {
		tagged[oci.ImageID{Repository: image.Repo, Digest: c.FindServed(image.Name())}] = true
		if c.IsStaged && !image.IsBlocked() {
			tagged[oci.ImageID{Repository: image.Repo, Digest: image.Digest}] = true
		}
	}
	for _, tag := range c.ListLeaving() {
		tagged[oci.ImageID{Repository: tag.Repo, Digest: tag.Digest}] = true
	}
	return tagged
}

// hasListedElsewhere reports whether a remembered list has the digest of one of images in another repository.
func (c *SiteClass) hasListedElsewhere(images []oci.ImageID) bool {
	return slices.ContainsFunc(c.view.site.lists.listEntries(), func(entry sitelist.Image) bool {
		return slices.ContainsFunc(images, func(image oci.ImageID) bool { return image.Digest == entry.Digest && image.Repository != entry.Repo })
	})
}

// prediction has what the sites of a class share in PredictFollowing.
type prediction struct {
	Switch
	class     *SiteClass
	movesTag  bool
	untagged  []oci.ImageID             // the targets that a site stores only if it has kept them
	locations map[string]*time.Location // by name, because loading a time zone is slow
	// isKeptAmbiguous says that a site may have kept a target only in another repository, which its report does not name.
	isKeptAmbiguous bool
}

func (p prediction) predictSite(v *siteView) admin.FollowTime {
	isReportValid := p.class.IsKnown() && !v.sent.outdates(&v.known)
	switch {
	case !p.class.HasList():
		return admin.FollowsUnknown
	case isReportValid && !p.movesTag && v.isAtRest():
		return admin.FollowsAlready
	case (p.class.IsPaused || p.class.IsHeld) && !p.IgnoresPause:
		return admin.FollowsAfterResume
	case !v.site.isEnrolled():
		return admin.FollowsWithBundle
	case !v.isOnline, !isReportValid:
		return admin.FollowsUnknown
	case !v.isReportCurrent() && v.site.Settings.Every == 0: // a site with a working link would have fetched the current list
		return admin.FollowsUnknown
	}
	when := p.predictConnectedSite(v)
	if v.site.Settings.Every > 0 && (when == admin.FollowsAtOnce || when == admin.FollowsAfterDownload) {
		return admin.FollowsAtPoll
	}
	return when
}

// isAtRest is false if the site may have switched to the list of its last report since, without being able to say so.
func (v siteView) isAtRest() bool {
	report := &v.known.Report
	return v.isOnline || report.Paused || report.IncompleteCount == 0
}

func (p prediction) predictConnectedSite(v *siteView) admin.FollowTime {
	cost := v.known.Report.Cost
	if !slices.ContainsFunc(p.untagged, v.mayLack) {
		if p.isKeptAmbiguous && !p.IgnoresLimits && (!p.mayDownload(v) || p.mayPostpone(v)) {
			return admin.FollowsUnknown
		}
		return admin.FollowsAtOnce
	}
	if state, _ := v.state(); state == admin.SiteFailing || cost == nil || cost.MayOmitKept() {
		return admin.FollowsUnknown
	}
	switch {
	case p.IgnoresLimits:
		return admin.FollowsAfterDownload
	case p.mayPostpone(v):
		return admin.FollowsUnknown
	case p.mayDownload(v):
		return admin.FollowsAfterDownload
	}
	return admin.FollowsAtWindow
}

// mayLack reports whether the last report waits for an image, or does not name it as kept.
func (v siteView) mayLack(image oci.ImageID) bool {
	report := &v.known.Report
	isAwaited := slices.ContainsFunc(report.Incomplete, func(i sitelist.IncompleteImage) bool {
		return i.Repo == image.Repository && i.Digest == image.Digest && i.Reason != "" && i.Reason != sitelist.ReasonStaged
	})
	return isAwaited || report.Cost == nil || !slices.Contains(report.Cost.Kept, sitelist.ReferrerID(image.Digest))
}

// mayDownload reports whether the site's window is open, and some of its budget is left.
func (p prediction) mayDownload(v *siteView) bool {
	limits := v.listObeyedLimits()
	location := p.findLocation(limits)
	window, _ := sitelist.ParseWindow(limits.Window) // it was checked before it was stored
	hasBudget := limits.PeriodBudget() == 0 || v.findUsedOfBudget(location) < limits.PeriodBudget()
	return hasBudget && window.Contains(v.at.In(location))
}

// mayPostpone reports whether the download depends on what the centre does not know: the kind of the site's link, or
// whether it fits into the last part of the budget.
func (p prediction) mayPostpone(v *siteView) bool {
	if v.mayIgnoreLinkRules() {
		return false
	}

	hasWait := slices.ContainsFunc(v.list.content.waits, func(w sitelist.UnmeteredWait) bool {
		return slices.ContainsFunc(p.untagged, func(image oci.ImageID) bool { return image.Repository == w.Repo })
	})
	limits := v.site.Settings
	used := v.findUsedOfBudget(p.findLocation(limits))
	return hasWait || (used >= limits.BulkBudget() && used < limits.PeriodBudget())
}

func (p prediction) findLocation(limits sitelist.Settings) *time.Location {
	if p.locations[limits.TimeZone] == nil {
		location, _ := limits.Location() // a site uses UTC for a zone that it does not know
		p.locations[limits.TimeZone] = cmp.Or(location, time.UTC)
	}
	return p.locations[limits.TimeZone]
}
