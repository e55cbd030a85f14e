package deletion

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// pushGrace is how long an image that was pushed by digest may wait for its index or its tag.
const pushGrace = time.Hour

func checkTarget(t admin.DeletionTarget) error {
	kinds := 0
	for _, isSet := range []bool{t.Tag != "", t.Digest != "", t.Untagged, t.All} {
		if isSet {
			kinds++
		}
	}
	if kinds != 1 {
		return oci.ErrUnsupported.Because("a target needs exactly one of tag, digest, untagged and all")
	}
	if t.OlderThan != "" {
		if age, err := settings.ParseDuration(t.OlderThan); err != nil || age < 0 || !t.Untagged {
			return oci.ErrUnsupported.Because("olderThan must be a duration such as 7d, and is only for untagged images")
		}
	}
	if t.Tag != "" {
		if err := oci.CheckTagPattern(t.Tag); err != nil {
			return oci.ErrTagInvalid.Because("%.140q is not a tag or a pattern: %v", t.Tag, err)
		}
	}
	return oci.CheckName(t.Repository)
}

// planTargets returns the steps for all targets, by repository, and fills in their results. protection refuses
// a deletion, and housekeeping tells which untagged images are spared.
func planTargets(
	ctx context.Context, view *metadata.TagView, protection, housekeeping Protection, now time.Time,
	targets []admin.DeletionTarget, results []admin.DeletionResult,
) (steps []step, err error) {
	plans := map[string]*repoPlan{}
	for i, target := range targets {
		p := plans[target.Repository]
		if p == nil {
			if exists, err := view.HasRepository(target.Repository); err != nil {
				return nil, err
			} else if !exists {
				return nil, oci.ErrNameUnknown.Because("there is no repository %s", target.Repository)
			}
			p = &repoPlan{
				graph: newGraph(view, target.Repository, protection), targets: targets, results: results,
				isSelected: map[string]bool{}, isTaken: map[string]bool{}, spared: map[digest.Digest]sparedImage{},
			}
			if p.housekeeper, err = housekeeping.NewKeeper(view, target.Repository); err != nil {
				return nil, err
			}
			p.sparesPart = p.spareIfNeeded
			plans[target.Repository] = p
		}
		results[i].Repository = target.Repository
		if err := cmp.Or(ctx.Err(), p.addTarget(ctx, i, target, now)); err != nil {
			return nil, err
		}
	}
	for _, repo := range slices.Sorted(maps.Keys(plans)) {
		if err := plans[repo].buildStepsAndResults(ctx); err != nil {
			return nil, err
		}
		steps = append(steps, plans[repo].steps...)
	}
	return steps, nil
}

// repoPlan collects the targets in one repository.
type repoPlan struct {
	*graph
	targets []admin.DeletionTarget // of the whole request
	results []admin.DeletionResult // one for each target

	housekeeper *Keeper // tells which untagged images are spared
	spared      map[digest.Digest]sparedImage

	selectedTags []selectedTag
	isSelected   map[string]bool       // the names of selectedTags
	isTaken      map[string]bool       // tags that have a step
	groups       map[digest.Digest]int // see groupByImage
	steps        []step
}

type selectedTag struct {
	metadata.TagDetails
	target int
}

func (p *repoPlan) addTarget(ctx context.Context, i int, target admin.DeletionTarget, now time.Time) (err error) {
	var images []digest.Digest
	switch {
	case target.Tag != "":
		return p.selectTags(i, target.Tag)
	case target.Digest != "":
		p.results[i].Digest, err = p.view.ResolveDigest(p.repo, target.Digest)
		images = []digest.Digest{p.results[i].Digest}
	case target.Untagged:
		images, p.results[i].KeptRecent, err = p.selectUntagged(ctx, target.OlderThan, now)
	default:
		images, err = p.view.Manifests(p.repo)
	}
	if err != nil {
		return err
	}

	for _, d := range images {
		isSpared, err := p.spareIfNeeded(d, i)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if !isSpared {
			p.addManifest(d, i).isRoot = true
		}
	}
	return nil
}

// selectTags selects a tag, or the tags of a pattern. A pattern selects attachment tags only if it
// begins like one, so that "*" leaves the signatures with their images.
func (p *repoPlan) selectTags(target int, pattern string) error {
	isPattern := strings.Contains(pattern, "*")
	tags, err := p.listMatchingTags(pattern)
	if err != nil {
		return err
	} else if len(tags) == 0 {
		return oci.ErrManifestUnknown.Because("no tag of %s matches %s", p.repo, pattern)
	}
	if !isPattern {
		p.results[target].Digest = tags[0].Digest
	}
	for _, tag := range tags {
		if !isPattern || !p.isSelected[tag.Name] { // many overlapping patterns must not multiply the memory
			p.selectedTags = append(p.selectedTags, selectedTag{tag, target})
			p.isSelected[tag.Name] = true
		}
	}
	return nil
}

func (p *repoPlan) listMatchingTags(pattern string) ([]metadata.TagDetails, error) {
	if !strings.Contains(pattern, "*") { // a scan for v1 would also pass v10 to v19999
		tag, err := p.view.Tag(p.repo, pattern)
		if err != nil || tag.Name == "" {
			return nil, err
		}
		return []metadata.TagDetails{tag}, nil
	}

	selector, err := oci.NewSelector(nil, []string{pattern})
	if err != nil {
		return nil, err
	}
	return p.view.Tags(p.repo, selector.TagPrefix(), func(tag string) bool { return selector.SelectsTag(tag, "") })
}

// selectUntagged returns the untagged images that are old enough, and counts the others.
func (p *repoPlan) selectUntagged(ctx context.Context, olderThan string, now time.Time) (images []digest.Digest, recent int, err error) {
	age := pushGrace
	p.recentAfter = time.Time{}
	p.hadTag = nil
	if olderThan != "" {
		age, err = settings.ParseDuration(olderThan)
	} else {
		p.hadTag, err = p.view.ImagesThatLostTags(p.repo, now.Add(-age))
	}
	if err != nil {
		return nil, 0, err
	}
	if age > 0 {
		p.recentAfter = now.Add(-age)
	}
	all, err := p.view.UntaggedImages(ctx, p.repo)
	for _, m := range all {
		if p.isRecent(m.Digest, m.Since) {
			recent++
		} else {
			images = append(images, m.Digest)
		}
	}
	slices.Sort(images) // the order in which deleting many manifests is cheapest
	return images, recent, err
}

// buildStepsAndResults turns the selections into steps and results.
func (p *repoPlan) buildStepsAndResults(ctx context.Context) error {
	if err := p.expandAndMarkKept(ctx); err != nil {
		return err
	}
	manifests := p.listParentsFirst()
	p.groups = p.groupByImage(manifests)
	sizes, err := p.view.ExclusiveSizes(p.repo, manifests)
	if err != nil {
		return err
	}
	for _, tag := range p.selectedTags {
		if !p.isDeleted(tag.Digest) { // otherwise it goes with its image
			p.addTagStep(tag.TagDetails, tag.target)
		}
	}
	for i, d := range manifests {
		if err := p.checkNoParentStays(d); err != nil {
			return err
		}
		p.addManifestSteps(d, sizes[i])
	}
	for _, d := range p.discovered {
		if m := p.manifests[d]; m.isKept {
			p.planKeptManifest(m)
		}
	}
	p.reportSpared()
	if err := p.protection.checkSteps(p.view, p.steps); err != nil {
		return err
	}
	return p.countKeptTags()
}

func (p *repoPlan) addTagStep(tag metadata.TagDetails, target int) {
	if p.isTaken[tag.Name] {
		return
	}
	p.isTaken[tag.Name] = true
	group := cmp.Or(p.groups[p.subjectOfTag[tag.Name]], p.groups[tag.Digest]) // an attachment tag goes with its subject
	p.steps = append(p.steps, step{repo: p.repo, tag: tag, group: group})
	result := &p.results[target]
	result.Tags, result.TagCount = append(result.Tags, tag.Name), result.TagCount+1
}

func (p *repoPlan) addManifestSteps(d digest.Digest, size int64) {
	m := p.manifests[d]
	for _, tag := range m.Tags {
		p.addTagStep(tag, m.target)
	}
	p.steps = append(p.steps, step{
		repo: p.repo, manifest: d, group: p.groups[d], target: m.target, isOfUntagged: p.targets[m.target].Untagged,
	})
	result := &p.results[m.target]
	result.Bytes += size
	kind := m.classify()
	if d == result.Digest {
		kind = kindImage
	} else {
		result.Manifests = append(result.Manifests, d)
	}
	switch kind {
	case kindImage:
		result.Images++
	case kindPlatform:
		result.Platforms++
	case kindAttachment:
		result.Attachments++
	}
}

// planKeptManifest counts the kept manifest m in the results if its subject or a parent index is deleted, and
// plans the removal of the tags that attach m to a deleted image.
func (p *repoPlan) planKeptManifest(m *manifest) {
	isTied := p.isDeleted(m.Subject) || slices.ContainsFunc(m.Parents, p.isDeleted)
	for _, tag := range m.Tags {
		isTied = isTied || p.isDeleted(p.subjectOfTag[tag.Name])
		if p.goesWithImage(tag.Name) {
			p.addTagStep(tag, m.target)
		}
	}
	switch {
	case isTied && p.isNeeded(m):
		p.results[m.target].KeptManifests++
	case isTied && !m.isSpared:
		p.results[m.target].KeptRecent++
	}
}

func (p *repoPlan) checkNoParentStays(d digest.Digest) error {
	parents := p.manifests[d].Parents
	i := slices.IndexFunc(parents, func(parent digest.Digest) bool { return !p.isDeleted(parent) })
	if i < 0 {
		return nil
	}
	index, err := p.view.Holders(p.repo, parents[i])
	if err != nil {
		return err
	}
	tags := "no tags"
	for n, tag := range index.Tags[:min(len(index.Tags), maxNamedTags)] {
		if n == 0 {
			tags = "tagged " + tag.Name
		} else {
			tags += ", " + tag.Name
		}
	}
	return oci.ErrDenied.Because("%s is part of the index %s (%s), which would break; delete the index instead", p.shortName(d), p.shortName(parents[i]), tags)
}

func (p *repoPlan) shortName(d digest.Digest) string {
	return p.repo + "@" + admin.ShortDigest(d)
}

// countKeptTags sets KeptTags, the number of tags that remain on the image, in the result of each target that
// names a single tag.
func (p *repoPlan) countKeptTags() error {
	kept := map[digest.Digest]int{}
	for _, selected := range p.selectedTags {
		result := &p.results[selected.target]
		if _, isCounted := kept[result.Digest]; !isCounted && result.Digest != "" {
			image, err := p.view.Holders(p.repo, result.Digest)
			if err != nil {
				return err
			}
			kept[result.Digest] = len(slices.DeleteFunc(image.Tags, func(tag metadata.TagDetails) bool { return p.isTaken[tag.Name] }))
		}
		result.KeptTags = kept[result.Digest]
	}
	return nil
}
