package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// SiteClass is the sites that have the same list, and served the same images at their last reports.
type SiteClass struct {
	Names    []string // sorted
	IsPaused bool
	IsHeld   bool
	IsStaged bool

	view       siteView    // of the first site
	members    []*siteView // in the order of Names
	isUpToDate bool
	reported   *content // the list of the last report, if the report tells which of its tags the site serves
}

// classKey has all that the members of a SiteClass share.
type classKey struct {
	list, reported                         *content
	exceptions                             string
	isUpToDate, isPaused, isHeld, isStaged bool
	isSelective                            bool // without it, a report may not say what an incomplete tag names
}

// SiteClasses is the result of ClassifySites.
type SiteClasses struct {
	Selected int          // sites, including those that have never had a list
	Classes  []*SiteClass // of the others, in the order of their first names
	Silent   []string     // the members that did not answer
	Indirect admin.IndirectSites
	// FindWithdrawn needs no other survey. It is nil if the mesh has no sites.
	FindWithdrawn func() (admin.WithdrawnAtSites, error)
	// ListRunningBlocked needs no other survey. It is nil if the mesh has no sites.
	ListRunningBlocked func() []admin.SiteRunningBlocked
	// ListSites returns the first sites in some states, without another survey. It is nil if the mesh has no sites.
	ListSites func(states []string, limit int) (admin.SiteList, error)
}

// ClassifySites asks all nodes about the selected sites. Thousands of sites fall into a few classes, so the caller can
// compare each class with many releases.
func (c *Centre) ClassifySites(ctx context.Context, sites admin.SiteSelector) (SiteClasses, error) {
	if err := cmp.Or(sites.Check(), c.cfg.Catalog.Sync(ctx)); err != nil || c.CountSites() == 0 { // no evaluation is worth a wait then
		return SiteClasses{}, err
	}
	found, err := c.surveySites(ctx, surveyRequest{Sites: sites, WantsUse: true}) // only then do answers name all incomplete tags
	result := SiteClasses{Selected: len(found.sites), Silent: found.silent, Indirect: found.sumIndirectSites()}
	result.FindWithdrawn = func() (admin.WithdrawnAtSites, error) { return c.findWithdrawnAtSites(found) }
	result.ListRunningBlocked = func() []admin.SiteRunningBlocked { return found.evaluation.listRunningBlocked(found.sites) }
	result.ListSites = func(states []string, limit int) (admin.SiteList, error) {
		return c.buildSiteList(found, admin.SiteQuery{States: states}, limit)
	}
	byKey := map[classKey]*SiteClass{}
	for i, v := range found.sites {
		if !v.mayHaveImages() {
			continue
		}
		key := v.buildClassKey()
		class := byKey[key]
		if class == nil {
			class = v.newClass(key)
			byKey[key] = class
			result.Classes = append(result.Classes, class)
		}
		class.Names = append(class.Names, v.site.name)
		class.members = append(class.members, &found.sites[i])
	}
	return result, err
}

// newClass returns the class of the site, without members.
func (v siteView) newClass(key classKey) *SiteClass {
	return &SiteClass{IsPaused: key.isPaused, IsHeld: key.isHeld, IsStaged: key.isStaged, view: v, isUpToDate: key.isUpToDate, reported: key.reported}
}

func (v siteView) buildClassKey() classKey {
	report := &v.known.Report
	pause := v.pause()
	key := classKey{
		list: v.list.content, isUpToDate: v.isUpToDate(), isStaged: v.isStaged(), isSelective: report.Selective,
		isPaused: pause == admin.PauseRequested || pause == admin.PauseConfirmed, isHeld: report.Reason == sitelist.ReasonHeld,
	}
	if v.known.IsItemized && !v.hasOtherMachine() {
		key.reported = v.site.lists.find(report.Current).content
	}
	var exceptions []byte
	for _, image := range report.Incomplete {
		exceptions = fmt.Appendln(exceptions, image.Repo, image.Tag, image.Served)
	}
	for _, tag := range report.Leaving {
		exceptions = fmt.Appendln(exceptions, "leaving", tag.Repo, tag.Tag, tag.Digest)
	}
	key.exceptions = string(exceptions)
	return key
}

// IsKnown reports whether FindServed tells about every tag of the list.
func (c *SiteClass) IsKnown() bool { return c.isUpToDate || c.reported != nil }

// IsKnownToLack reports whether an empty result of FindServed means that the tag names no image.
func (c *SiteClass) IsKnownToLack(name sitelist.Name) bool {
	_, isIncomplete := c.view.findIncomplete(name)
	return c.IsKnown() && (!isIncomplete || c.view.known.Report.Selective)
}

// HasList is false if the centre cannot make a list for the sites, so that they may follow any tag.
func (c *SiteClass) HasList() bool { return c.view.list.content.err == nil }

// ListImages returns the current list, which the caller must not modify.
func (c *SiteClass) ListImages() []sitelist.Image { return c.view.list.content.images }

// ListLeaving returns the tags that the sites serve beside their list.
func (c *SiteClass) ListLeaving() []sitelist.LeavingTag { return c.view.known.Report.Leaving }

// HasRepository reports whether the current list has a tag of repo.
func (c *SiteClass) HasRepository(repo string) bool { return c.view.list.content.hasRepository(repo) }

// FindListed returns the entry of the current list for a tag.
func (c *SiteClass) FindListed(name sitelist.Name) (sitelist.Image, bool) {
	return c.view.list.content.find(name)
}

// FindServed returns the image that a tag named at the last reports, or "" if it named none or that is not known.
func (c *SiteClass) FindServed(name sitelist.Name) digest.Digest {
	if i := slices.IndexFunc(c.ListLeaving(), func(tag sitelist.LeavingTag) bool { return tag.Name == name }); i >= 0 {
		return c.ListLeaving()[i].Digest
	}
	if image, isIncomplete := c.view.findIncomplete(name); isIncomplete {
		return image.Served
	}
	list := c.reported
	if c.isUpToDate {
		list = c.view.list.content
	}
	if list == nil {
		return ""
	}
	if image, _ := list.find(name); !image.IsBlocked() {
		return image.Digest
	}
	return ""
}
