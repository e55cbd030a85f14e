package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// markNamedBlocks sets IsNamed in each blocked entry that one of pins asks for by its tag or digest, and not by a pattern.
func markNamedBlocks(byName map[sitelist.Name]sitelist.Image, pins []*pinResult) {
	for _, p := range pins {
		namesImages := p.ListImages() != nil || (p.Tag != "" && !strings.Contains(p.Tag, "*"))
		if !namesImages {
			continue
		}
		for _, repo := range p.repos {
			for _, name := range listBlockedNames(repo.images) {
				if image := byName[name]; image.IsBlocked() {
					image.IsNamed = true
					byName[name] = image
				}
			}
		}
	}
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
