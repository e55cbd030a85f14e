package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// namesImages reports whether a pin asks for its images by their tags or digests, and not by a pattern of tags.
func namesImages(p admin.SitePin) bool {
	return p.List != "" || (p.Tag != "" && !strings.Contains(p.Tag, "*"))
}

// listTagsWithoutImage returns the pinned tags that the centre gives site s no image for, although it has their names.
func (e *evaluation) listTagsWithoutImage(s *site, list *content) (tags admin.TagsWithoutImage) {
	for _, image := range list.unreplaced {
		tags.Add(image.Name().String(), admin.WhyBlocked)
	}
	for _, p := range e.pins {
		// A pin with a pattern may rely on the rights of each site to narrow it.
		isForOneRepository := p.Repo != "" && !strings.Contains(p.Repo, "*")
		if p.Site == s.name && isForOneRepository && s.isSelectedBy(p.Selector()) && !s.mayPull(p.Repo) {
			tags.Add(p.Repo+":"+cmp.Or(p.Tag, "*"), "the site's --allow omits the repository")
		}
	}
	return tags
}

// WithoutImageWarnings returns the line for flotilla status about the sites that cannot pull a pinned tag. Like Warnings,
// it names none.
func (c *Centre) WithoutImageWarnings() []string {
	views, _ := c.viewSites(c.published.Load().evaluation, admin.SiteSelector{Site: "*"}) // requests report the error
	views = slices.DeleteFunc(views, func(v siteView) bool { return v.list.withoutImage.Count == 0 })
	if len(views) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("sites that are left without an image for a pinned tag: %d; flotilla edge list names the tags", len(views))}
}
