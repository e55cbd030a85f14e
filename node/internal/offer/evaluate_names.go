package offer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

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
			found, err := r.view.Tag(r.repo, name.Tag)
			if err != nil {
				return nil, err
			}
			if found.Name != "" && (name.Digest == "" || name.Digest == found.Digest) {
				tags = append(tags, found)
			}
		}
	}
	return tags, nil
}

// listAbsentImages returns, sorted, the images that an evaluated pin names and the centre lacks.
func (p *Result) listAbsentImages() (absent []string) {
	found := map[string][]sitelist.Image{}
	for _, repo := range p.Repos {
		found[repo.Name] = repo.Images
	}
	for repo, names := range p.named {
		for _, name := range names {
			isNamed := func(i sitelist.Image) bool { return i.Digest == name.Digest || i.Tag == name.Reference() }
			if p.Err == nil && !slices.ContainsFunc(found[repo], isNamed) {
				absent = append(absent, name.String())
			}
		}
	}
	slices.Sort(absent)
	return absent
}

// SeparateTooNew returns a copy of p that has the tags which wait for a minimum age in TooNew, and not in Absent.
func (p *Result) SeparateTooNew(isWaiting func(repo, tag string) bool) *Result {
	separated := *p
	for _, names := range p.named {
		for _, name := range names {
			_, isAbsent := slices.BinarySearch(p.Absent, name.String())
			if isAbsent && name.Digest == "" && isWaiting(name.Repo, name.Tag) {
				separated.TooNew = append(separated.TooNew, name.String())
			}
		}
	}
	if p.named == nil && len(p.Repos) == 0 && isWaiting(p.Repo, p.Tag) {
		separated.TooNew = []string{p.Repo + ":" + p.Tag}
	}
	slices.Sort(separated.TooNew)

	separated.Absent = slices.DeleteFunc(slices.Clone(p.Absent), func(name string) bool {
		_, isTooNew := slices.BinarySearch(separated.TooNew, name)
		return isTooNew
	})
	return &separated
}

// DescribeAbsentImages returns a line that names the first of p.Absent and of p.TooNew.
func (p *Result) DescribeAbsentImages() string {
	const maxNamed = 5
	var clauses []string
	if len(p.Absent) > 0 {
		clauses = append(clauses, "images that the centre does not have: "+admin.AbbreviateNames(p.Absent, maxNamed))
	}
	if len(p.TooNew) > 0 {
		clauses = append(clauses, "tags that wait for the minimum age: "+admin.AbbreviateNames(p.TooNew, maxNamed))
	}
	return fmt.Sprintf("the pin %s names %s", p.SitePin, strings.Join(clauses, ", and "))
}
