package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

// ImageID is a manifest in a repository.
type ImageID struct {
	Repo   string
	Digest digest.Digest
}

// ImageUses says which sites serve or run some images. All lists are sorted by name.
type ImageUses struct {
	// ByImage has the sites whose last report shows an image, an index that lists it, or one of its platforms.
	ByImage map[ImageID][]admin.SiteUse
	// Unknown has the sites that may also have any of the other images.
	Unknown []admin.UnknownSite

	survey survey
}

// FindUses tells which of the selected sites serve or run the images. However many those are, it asks each member once, and
// reads each list that sites share once.
func (c *Centre) FindUses(ctx context.Context, sites admin.SiteSelector, images []ImageID) (uses ImageUses, err error) {
	request := surveyRequest{Sites: sites, WantsUse: true}
	if len(images) > 0 && !slices.ContainsFunc(images, func(i ImageID) bool { return i.Repo != images[0].Repo }) {
		request.Repo = images[0].Repo
	}
	if uses.survey, err = c.surveySites(ctx, request); err != nil {
		return uses, err
	}
	search, err := c.newUseSearch(images)
	if err != nil {
		return uses, err
	}
	for _, v := range uses.survey.sites {
		search.addSite(v)
		if why := cmp.Or(v.explainUnknownUse(), v.explainUnknownTags()); why != "" && v.mayHaveImages() {
			uses.Unknown = append(uses.Unknown, admin.UnknownSite{Name: v.site.name, Why: why})
		}
	}
	uses.ByImage = search.found
	return uses, nil
}

// useSearch looks for many images at many sites.
type useSearch struct {
	wanted  map[ImageID][]ImageID         // by a manifest that a site may name, the wanted images that it stands for
	entries map[*content][]sitelist.Image // the entries of each list that are in wanted
	found   map[ImageID][]admin.SiteUse
}

func (c *Centre) newUseSearch(images []ImageID) (useSearch, error) {
	s := useSearch{map[ImageID][]ImageID{}, map[*content][]sitelist.Image{}, map[ImageID][]admin.SiteUse{}}
	return s, c.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, image := range images {
			m, err := view.Relations(image.Repo, image.Digest)
			if err != nil && !oci.IsManifestUnknown(err) {
				return err
			}
			for _, d := range slices.Concat([]digest.Digest{image.Digest}, m.Parents, m.Children) {
				related := ImageID{image.Repo, d}
				s.wanted[related] = append(s.wanted[related], image)
			}
		}
		return nil
	})
}

func (s useSearch) addSite(v siteView) {
	report := v.known.Report
	tagged := admin.SiteUse{Tagged: true}
	for _, entry := range s.findEntries(v.site.lists.find(v.known.reportedList()).content) {
		if _, isIncomplete := v.findIncomplete(entry.Name()); !isIncomplete && (v.known.IsItemized || v.isUpToDate()) {
			s.addUse(v, ImageID{entry.Repo, entry.Digest}, tagged)
		}
	}
	for _, tag := range report.Incomplete {
		s.addUse(v, ImageID{tag.Repo, tag.Served}, tagged)
	}
	for _, tag := range report.Leaving {
		s.addUse(v, ImageID{tag.Repo, tag.Digest}, tagged)
	}
	for _, handle := range v.used {
		image := handle.Value()
		if id := (ImageID{image.Repo, image.Digest}); s.wanted[id] != nil && v.site.mayPull(image.Repo) {
			s.addUse(v, id, admin.SiteUse{Used: true, Running: image.Running})
		}
	}
}

// findEntries returns the wanted entries of list, which may be nil.
func (s useSearch) findEntries(list *content) []sitelist.Image {
	if _, isKnown := s.entries[list]; !isKnown && list != nil {
		s.entries[list] = nil
		for _, entry := range list.images {
			if s.wanted[ImageID{entry.Repo, entry.Digest}] != nil && !entry.IsBlocked() {
				s.entries[list] = append(s.entries[list], entry)
			}
		}
	}
	return s.entries[list]
}

// addUse adds the flags of use to the site's entry for each image that named stands for. Calls for one site are consecutive.
func (s useSearch) addUse(v siteView, named ImageID, use admin.SiteUse) {
	for _, image := range s.wanted[named] {
		sites := s.found[image]
		if len(sites) == 0 || sites[len(sites)-1].Name != v.site.name {
			sites = append(sites, admin.SiteUse{Name: v.site.name, Reported: v.known.Reported})
			s.found[image] = sites
		}
		last := &sites[len(sites)-1]
		last.Tagged = last.Tagged || use.Tagged
		last.Used = last.Used || use.Used
		last.Running = last.Running || use.Running
	}
}

// mayHaveImages reports whether the site has had a link or a bundle.
func (v siteView) mayHaveImages() bool { return v.site.isEnrolled() || v.sent.Count > 0 }

// explainUnknownUse returns why the site may use images beside its list that v.used lacks, or "".
func (v siteView) explainUnknownUse() string {
	switch use := v.known.Report.Use; {
	case v.known.Reported.IsZero():
		return "it has not reported yet"
	case v.hasOtherMachine():
		return "another machine uses its name"
	case !v.isOnline && !v.isUnlinked():
		return "it is offline"
	case use.Hash == "":
		return "its report does not say what it runs; it may need an upgrade"
	case !v.isUseKnown:
		return "the centre has yet to receive what it runs"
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
		return "it has not reported on the current list yet"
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
