package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"unique"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// ImageID is a manifest in a repository.
type ImageID struct {
	Repo   string
	Digest digest.Digest
}

// ImageUses says which images sites serve or run.
type ImageUses struct {
	Sites []string // sorted
	// ByImage has each manifest that a site's current list or last report names. The centre may have deleted it.
	ByImage map[ImageID]*ImageUse
	// Unknown has the sites that may also have any other image, sorted by name.
	Unknown []admin.UnknownSite
	Silent  []string // members that did not answer

	withUnknownTags map[string]*siteGroup // by rights
}

// siteGroup has sites with the same rights.
type siteGroup struct {
	allow []oci.Pattern
	sites SiteSet
}

// FindSitesWithUnknownTags returns the sites that may serve any image of repo, such as those whose list a restart has lost.
func (u ImageUses) FindSitesWithUnknownTags(repo string) (sites SiteSet) {
	name := oci.Components(repo)
	for _, group := range u.withUnknownTags {
		if slices.ContainsFunc(group.allow, func(p oci.Pattern) bool { return p.Match(name) }) {
			sites.addAll(group.sites)
		}
	}
	return sites
}

func groupSitesWithUnknownTags(found survey) map[string]*siteGroup {
	groups := map[string]*siteGroup{}
	for i := range found.sites {
		v := &found.sites[i]
		hasHadList := v.sent.Count > 0 || v.known.reportedList() != ""
		if !hasHadList || !v.mayHaveImages() || !v.hasUnknownTags() {
			continue
		}
		rights := strings.Join(v.site.Allow, " ")
		if groups[rights] == nil {
			groups[rights] = &siteGroup{allow: v.site.allow}
		}
		groups[rights].sites.add(i)
	}
	return groups
}

// ImageUse has the sites whose last report shows one manifest.
type ImageUse struct {
	Tagged  []TaggedUse
	Used    SiteSet // run it, or have lately pulled or run it, beside their lists
	Running SiteSet // those of Used that run it
}

// TaggedUse has the sites at which a tag names a manifest, and that hold the same platforms of it.
type TaggedUse struct {
	Platforms []string // empty for all
	Sites     SiteSet

	isShared bool // other images have the same memory in Sites
}

// FindUses tells which images the sites serve or run. It asks each member once, and reads each list that sites share once.
func (c *Centre) FindUses(ctx context.Context) (ImageUses, error) {
	found, err := c.surveySites(ctx, surveyRequest{Sites: admin.SiteSelector{Site: "*"}, WantsUse: true})
	if err != nil {
		return ImageUses{}, err
	}
	uses := collectUses(found, "")
	uses.withUnknownTags = groupSitesWithUnknownTags(found)
	return uses, nil
}

// useCollector turns the images of each site into the sites of each image.
type useCollector struct {
	repo    string // the only one of interest; empty for all
	byImage map[ImageID]*ImageUse
	lists   map[*content]*listUse
	// allowed spares a match of patterns for each site and image. Its first key is a site's rights; nil stands for a refusal.
	allowed map[string]map[unique.Handle[sitelist.UsedImage]]*ImageUse
}

// listUse has the sites whose last report is about one list.
type listUse struct {
	sites      SiteSet
	incomplete map[sitelist.Name]SiteSet // those that do not serve a tag as it is listed
}

// collectUses needs a survey with WantsUse. Unless repo is empty, it omits all other repositories.
func collectUses(found survey, repo string) ImageUses {
	uses := ImageUses{Sites: make([]string, len(found.sites)), ByImage: map[ImageID]*ImageUse{}, Silent: found.silent}
	c := useCollector{repo, uses.ByImage, map[*content]*listUse{}, map[string]map[unique.Handle[sitelist.UsedImage]]*ImageUse{}}
	for i := range found.sites {
		v := &found.sites[i]
		uses.Sites[i] = v.site.name
		c.addReportedTags(i, v)
		c.addUsedImages(i, v)
		if why := cmp.Or(v.explainUnknownUse(), v.explainUnknownTags()); why != "" && v.mayHaveImages() {
			uses.Unknown = append(uses.Unknown, admin.UnknownSite{Name: v.site.name, Why: why})
		}
	}
	for list, use := range c.lists {
		for _, entry := range list.images {
			if !entry.IsBlocked() {
				c.addTagged(entry, use.sites.Without(use.incomplete[entry.Name()]))
			}
		}
	}
	return uses
}

// ensureImage returns nil for an image that is of no interest.
func (c useCollector) ensureImage(id ImageID) *ImageUse {
	if id.Digest == "" || (c.repo != "" && id.Repo != c.repo) {
		return nil
	}
	use := c.byImage[id]
	if use == nil {
		use = &ImageUse{}
		c.byImage[id] = use
	}
	return use
}

func (c useCollector) ensureList(list *content) *listUse {
	if c.lists[list] == nil {
		c.lists[list] = &listUse{incomplete: map[sitelist.Name]SiteSet{}}
	}
	return c.lists[list]
}

func (c useCollector) addReportedTags(site int, v *siteView) {
	report := &v.known.Report
	c.ensureList(v.list.content) // its images count although no site may serve them yet
	if list := v.site.lists.find(v.known.reportedList()).content; list != nil && (v.known.IsItemized || v.isUpToDate()) {
		use := c.ensureList(list)
		use.sites.add(site)
		for _, tag := range report.Incomplete {
			name := sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}
			sites := use.incomplete[name]
			sites.add(site)
			use.incomplete[name] = sites
		}
	}
	only := SiteSet{[]siteWord{newSiteWord(site)}}
	for _, tag := range report.Incomplete {
		c.addTagged(sitelist.Image{Repo: tag.Repo, Tag: tag.Tag, Digest: tag.Served}, only)
	}
	for _, tag := range report.Leaving {
		c.addTagged(sitelist.Image{Repo: tag.Repo, Tag: tag.Tag, Digest: tag.Digest}, only)
	}
}

// addTagged records that sites serve entry, unless that is an attachment.
func (c useCollector) addTagged(entry sitelist.Image, sites SiteSet) {
	if oci.SubjectOfTag(entry.Tag, entry.Digest) != "" {
		return
	}
	use := c.ensureImage(ImageID{entry.Repo, entry.Digest})
	if use == nil {
		return
	}
	i := slices.IndexFunc(use.Tagged, func(t TaggedUse) bool { return slices.Equal(t.Platforms, entry.Platforms) })
	if i < 0 {
		use.Tagged = append(use.Tagged, TaggedUse{Platforms: entry.Platforms, Sites: sites, isShared: true})
		return
	}
	tagged := &use.Tagged[i]
	if tagged.isShared {
		tagged.Sites.words = slices.Clone(tagged.Sites.words)
		tagged.isShared = false
	}
	tagged.Sites.addAll(sites)
}

func (c useCollector) addUsedImages(site int, v *siteView) {
	rights := strings.Join(v.site.Allow, " ")
	if c.allowed[rights] == nil {
		c.allowed[rights] = map[unique.Handle[sitelist.UsedImage]]*ImageUse{}
	}
	allowed := c.allowed[rights]
	for _, handle := range v.used {
		image := handle.Value()
		use, isKnown := allowed[handle]
		if !isKnown {
			if v.site.mayPull(image.Repo) {
				use = c.ensureImage(ImageID{image.Repo, image.Digest})
			}
			allowed[handle] = use
		}
		if use == nil {
			continue
		}
		use.Used.add(site)
		if image.Running {
			use.Running.add(site)
		}
	}
}

// listSiteUses returns the sites that have any of the manifests of repo. found is the survey from which u was collected.
func (u ImageUses) listSiteUses(found survey, repo string, manifests []digest.Digest) (sites []admin.SiteUse) {
	var tagged, used, running SiteSet
	for _, d := range manifests {
		if use := u.ByImage[ImageID{repo, d}]; use != nil {
			used.addAll(use.Used)
			running.addAll(use.Running)
			for _, t := range use.Tagged {
				tagged.addAll(t.Sites)
			}
		}
	}
	for i := range Unite(tagged, used).All {
		sites = append(sites, admin.SiteUse{
			Name: u.Sites[i], Reported: found.sites[i].known.Reported, Tagged: tagged.has(i), Used: used.has(i), Running: running.has(i),
		})
	}
	return sites
}

// listRelatedManifests returns d, the indexes that list it, and its platforms. A site may name an image by any of them.
func listRelatedManifests(catalog Catalog, repo string, d digest.Digest) ([]digest.Digest, error) {
	var m metadata.Relations
	err := catalog.ViewTags(func(view *metadata.TagView) (err error) {
		m, err = view.Relations(repo, d)
		return err
	})
	if err != nil && !oci.IsManifestUnknown(err) {
		return nil, err
	}
	return slices.Concat([]digest.Digest{d}, m.Parents, m.Children), nil
}

// CountSitesThatMayPull returns the number of enrolled sites whose rights cover repo.
func (c *Centre) CountSitesThatMayPull(repo string) (n int, _ error) {
	err := c.directory.read(func(r *records) {
		for _, s := range r.sites {
			if s.isEnrolled() && s.mayPull(repo) {
				n++
			}
		}
	})
	return n, err
}

// mayHaveImages reports whether the site has had a link or a bundle.
func (v siteView) mayHaveImages() bool { return v.site.isEnrolled() || v.sent.Count > 0 }

// explainUnknownUse returns why the site may use images beside its list that v.used lacks, or "".
func (v siteView) explainUnknownUse() string {
	switch use := v.known.Report.Use; {
	case v.known.Reported.IsZero():
		return "it has not reported yet"
	case v.hasOtherMachine():
		return "another machine uses the same site name"
	case !v.isOnline && !v.isUnlinked():
		return "it is offline"
	case use.Hash == "":
		return "its report does not say what it runs; it may need an upgrade"
	case !v.isUseKnown:
		return "the centre has not received its running images yet"
	case use.Omitted > 0:
		return describeOmittedUse(use)
	}
	return ""
}

func describeOmittedUse(use sitelist.Use) string {
	return fmt.Sprintf("images in use that do not fit into its report: %d", use.Omitted)
}

// explainUnknownTags returns why the last report does not tell which images the site's tags name, or "".
func (v siteView) explainUnknownTags() string {
	switch report := v.known.Report; {
	case !v.isReportCurrent():
		return "it has not reported since its desired tags or settings changed"
	case len(report.Leaving) < report.LeavingCount, !v.known.IsItemized && !v.isUpToDate():
		return "the centre does not know all its tags"
	}
	return ""
}

// listAllowedUse returns the images of v.used that the site may pull.
func (v siteView) listAllowedUse() (images []sitelist.UsedImage) {
	for _, handle := range v.used {
		if v.site.mayPull(handle.Value().Repo) {
			images = append(images, handle.Value())
		}
	}
	return images
}
