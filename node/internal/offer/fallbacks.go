package offer

import (
	"maps"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// describeListFallbacks returns an entry for each line with an affected image. Earlier lines count while the current list is
// blocked, because the sites may have returned to them.
func (p *Result) describeListFallbacks(view *metadata.TagView, affected, blocked block.Images) (all []admin.Fallback, _ error) {
	withAll := p.newVersionReader(view, blocked)
	withNew := p.newVersionReader(view, affected)
	for _, repo := range slices.Sorted(maps.Keys(p.lines)) {
		if current, err := withAll.readVersion(repo, 0); err != nil {
			return nil, err
		} else if current != nil {
			continue
		}
		isDescribed := map[admin.ImageName]bool{} // a name that has returned to the list has several lines
		for _, line := range p.lines[repo] {
			if image, err := withNew.findImage(line); err != nil {
				return nil, err
			} else if image.isBlocked && !isDescribed[line.ImageName] {
				isDescribed[line.ImageName] = true
				all = append(all, p.describeFallback(line.ImageName, slices.Collect(maps.Keys(p.fallback))))
			}
		}
	}
	return all, nil
}

// describeNewestFallbacks returns an entry for each of the blocked tags that a pin with --newest matches.
func (p *Result) describeNewestFallbacks(view *metadata.TagView, blocked block.Images, tags []admin.BrokenImage) (all []admin.Fallback, _ error) {
	if p.Newest == 0 {
		return nil, nil
	}
	isRecalled, err := p.listRecalledCompanions(view, blocked)
	if err != nil {
		return nil, err
	}
	for _, tag := range tags {
		if !p.SelectsRepository(oci.Components(tag.Repository)) || !p.selector.SelectsTag(tag.Tag, tag.Digest) {
			continue
		}
		var good []admin.ImageName
		for _, repo := range p.Repos {
			images := repo.Fallback
			if repo.Name == tag.Repository {
				images = slices.Concat(repo.Images, images)
			}
			for _, image := range images {
				if !image.IsBlocked() && oci.AttachedTo(image.Tag) == "" && !isRecalled[image.Name()] {
					good = append(good, admin.ImageName{Repo: image.Repo, Tag: image.Tag})
				}
			}
		}
		all = append(all, p.describeFallback(admin.ImageName{Repo: tag.Repository, Tag: tag.Tag}, good))
	}
	return all, nil
}

// listRecalledCompanions returns the tags of a pin with --newest and --together that are no part of the release to which it
// has returned. Sites may keep some of them.
func (p *Pin) listRecalledCompanions(view *metadata.TagView, blocked block.Images) (map[sitelist.Name]bool, error) {
	if !p.Together {
		return nil, nil
	}
	t, err := p.loadTimeline(view, blocked)
	if err != nil {
		return nil, err
	}
	startsBlocked := func(tags []*recall.Version) bool { return len(tags) > 0 && tags[0].IsBlocked }
	if !slices.ContainsFunc(slices.Collect(maps.Values(t)), startsBlocked) {
		return nil, nil
	}
	isBlockedName := blocked.ListTagNames(func(repo string) bool { return p.SelectsRepository(oci.Components(repo)) })
	isRecalled := map[sitelist.Name]bool{}
	for repo, tags := range t {
		for _, tag := range tags {
			isRecalled[sitelist.Name{Repo: repo, Tag: tag.Name}] = tag.Recalls > 0 || isBlockedName[tag.Name]
		}
	}
	return isRecalled, nil
}

// describeFallback returns the entry for a blocked name, given the good ones that the pin selects.
func (p *Pin) describeFallback(blocked admin.ImageName, good []admin.ImageName) admin.Fallback {
	var own, others []string
	for _, name := range good {
		if name.Repo == blocked.Repo {
			own = append(own, name.String())
		} else if p.Together && !slices.Contains(p.named[name.Repo], name) {
			others = append(others, name.String())
		}
	}
	return admin.Fallback{
		Sites: p.Selector().String(), Repository: blocked.Repo, Tag: blocked.Tag, Digest: blocked.Digest,
		Instead: sortedSet(own), Together: sortedSet(others),
	}
}

// DescribeFallbacks returns what the pin's sites get in place of the image of a new block. affected has the images of that
// block, and tags their tags. blocked has those of all blocks, with which p must have been evaluated.
func (p *Result) DescribeFallbacks(view *metadata.TagView, affected, blocked block.Images, tags []admin.BrokenImage) ([]admin.Fallback, error) {
	ofList, err := p.describeListFallbacks(view, affected, blocked)
	if err != nil {
		return nil, err
	}
	ofNewest, err := p.describeNewestFallbacks(view, blocked, tags)
	return slices.Concat(ofList, ofNewest), err
}

// DropFallback removes the entries that only a block adds.
func (p *Result) DropFallback() {
	p.fallback = nil
	for i := range p.Repos {
		p.Repos[i].Fallback = nil
	}
}
