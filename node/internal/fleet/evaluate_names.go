package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

// selectsRepository reports whether the pin may select images of a repository that was split with oci.Components.
func (p *pinResult) selectsRepository(name []string) bool {
	if slices.Equal(name, p.withheld) {
		return false
	}
	if p.named != nil {
		repo := strings.Join(name, "/")
		return p.named[repo] != nil || p.lines[repo] != nil
	}
	return p.selector.SelectsRepository(name)
}

// listNamedTags returns the tags under which sites hold those of the images that the repository has. The tag of
// NAME:TAG@DIGEST counts only while it names that digest here, because a pin must not get around the rules for
// setting tags.
func (r *repoReader) listNamedTags(names []admin.ImageName) (tags []metadata.TagDetails, _ error) {
	for _, name := range names {
		if name.Digest != "" {
			if isStored, err := r.view.HasManifest(r.repo, name.Digest); err != nil {
				return nil, err
			} else if isStored {
				tags = append(tags, metadata.TagDetails{Name: sitelist.DigestTag(name.Digest), Digest: name.Digest})
			}
		}
		if name.Tag != "" {
			found, err := r.view.Tags(r.repo, name.Tag, func(tag string) bool { return tag == name.Tag })
			if err != nil {
				return nil, err
			}
			if len(found) > 0 && (name.Digest == "" || name.Digest == found[0].Digest) {
				tags = append(tags, found[0])
			}
		}
	}
	return tags, nil
}

// listAbsentImages returns, sorted, the images that an evaluated pin names and the centre lacks.
func (p *pinResult) listAbsentImages() (absent []string) {
	found := map[string][]sitelist.Image{}
	for _, repo := range p.repos {
		found[repo.name] = repo.images
	}
	for repo, names := range p.named {
		for _, name := range names {
			isNamed := func(i sitelist.Image) bool { return i.Digest == name.Digest || i.Tag == name.Reference() }
			if p.err == nil && !slices.ContainsFunc(found[repo], isNamed) {
				absent = append(absent, name.String())
			}
		}
	}
	slices.Sort(absent)
	return absent
}

// CountAbsentImages returns how many images the pins name and the centre lacks.
func (c *Centre) CountAbsentImages() (count int) {
	for _, p := range c.published.Load().evaluation.pins {
		count += len(p.absent)
	}
	return count
}

// describeAbsentImages returns a line that names the first of p.absent.
func (p *pinResult) describeAbsentImages() string {
	const maxNamed = 5
	line := fmt.Sprintf("the pin %s names images that the centre lacks: %s", p.SitePin, strings.Join(p.absent[:min(len(p.absent), maxNamed)], ", "))
	if more := len(p.absent) - maxNamed; more > 0 {
		line += fmt.Sprintf(" and %d more", more)
	}
	return line
}

// checkSelection refuses a pin that some members would misread, or whose list exceeds the limits for all pins.
func (k pinKind) checkSelection(plan *settings.Plan, p admin.SitePin) error {
	if (p.ListImages() != nil || len(p.Attachments) > 0) && k.c.cfg.FeatureLevel() < metadata.LevelLifecycle {
		return oci.ErrUnsupported.Because("a pin can have a digest, a list or kinds of attachment only once all members run %s", oci.DescribeLevel(metadata.LevelLifecycle))
	}
	stored, err := k.List(plan)
	all := p.Names
	for _, other := range stored {
		if other.String() != p.String() {
			all += other.Names
		}
	}
	return cmp.Or(err, all.CheckTotal())
}
