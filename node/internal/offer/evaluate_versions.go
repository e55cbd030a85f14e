package offer

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// loadVersions sets p.lines, if p names single images. Only the owner of a new copy of the pin may call it.
func (p *Pin) loadVersions(from settings.Reader) error {
	if p.named == nil {
		return nil
	}
	versions, _, err := readVersions(from, p.SitePin)
	p.lines = map[string][]recall.ListLine{}
	p.earlierCount = versions.Count
	p.applied = versions.Applied
	for i, name := range p.ListImages() {
		line := recall.ListLine{ImageName: name}
		if i < len(versions.Oldest) {
			line.Oldest = versions.Oldest[i]
		}
		p.lines[name.Repo] = append(p.lines[name.Repo], line)
	}
	for _, removed := range versions.Removed {
		names, _ := admin.NameList(removed.Line).Parse() // it was checked as a part of its list
		for _, name := range names {
			p.lines[name.Repo] = append(p.lines[name.Repo], recall.ListLine{ImageName: name, Newest: removed.Newest, Oldest: removed.Oldest})
		}
	}
	for _, lines := range p.lines {
		recall.MarkTakenBack(lines)
	}
	return err
}

// listVersion has the stored images of one version of a list: all for a pin that switches together, and else those of one repository.
type listVersion map[admin.ImageName]digest.Digest

// listNames returns the version's names in repo.
func (v listVersion) listNames(repo string) []admin.ImageName {
	return slices.DeleteFunc(slices.Collect(maps.Keys(v)), func(name admin.ImageName) bool { return name.Repo != repo })
}

// versionReader reads the versions of one pin's list, and looks up each line once.
type versionReader struct {
	pin     *Pin
	view    *metadata.TagView
	blocked block.Images
	images  map[recall.ListLine]listedImage
}

type listedImage struct {
	digest    digest.Digest // empty if the centre lacks the image
	isBlocked bool
}

func (p *Pin) newVersionReader(view *metadata.TagView, blocked block.Images) *versionReader {
	return &versionReader{pin: p, view: view, blocked: blocked, images: map[recall.ListLine]listedImage{}}
}

func (r *versionReader) findImage(line recall.ListLine) (listedImage, error) {
	image, isKnown := r.images[line]
	if isKnown {
		return image, nil
	}
	reader := repoReader{view: r.view, repo: line.Repo, blocked: r.blocked}
	tags, err := reader.listNamedTags([]admin.ImageName{line.ImageName})
	if len(tags) > 0 {
		image = listedImage{tags[0].Digest, reader.isBlocked(r.pin, tags[0])}
	} else if line.Newest == 0 && err == nil && !r.blocked.IsZero() {
		image.isBlocked, err = r.wasRecalled(line)
	}
	r.images[line] = image
	return image, err
}

// wasRecalled reports whether a line that the centre lacks may have named a blocked image.
func (r *versionReader) wasRecalled(absent recall.ListLine) (bool, error) {
	if absent.Digest != "" {
		return r.blocked.CoversAbsent(absent.Repo, absent.Digest), nil
	}
	var names []admin.ImageName
	for _, line := range r.pin.lines[absent.Repo] {
		names = append(names, line.ImageName)
	}
	reader := repoReader{view: r.view, repo: absent.Repo, blocked: r.blocked}
	tags, tagErr := reader.listNamedTags(names)
	orphaned, err := reader.listOrphanedBlocks(tags)
	return len(orphaned) > 0, cmp.Or(tagErr, err)
}

// selectLines returns the lines, of all versions, that concern repo.
func (r *versionReader) selectLines(repo string) map[string][]recall.ListLine {
	if r.pin.Together {
		return r.pin.lines
	}
	return map[string][]recall.ListLine{repo: r.pin.lines[repo]}
}

// isTakenBack reports whether version n, as it concerns repo, has a line from which the list was taken back.
func (r *versionReader) isTakenBack(repo string, n int) bool {
	for _, lines := range r.selectLines(repo) {
		if slices.ContainsFunc(lines, func(line recall.ListLine) bool { return line.IsTakenBack && line.Newest <= n && n <= line.Oldest }) {
			return true
		}
	}
	return false
}

// readVersion returns version n as it concerns repo, or nil if one of its images is blocked or gone. A name that the current
// list has too may be absent, so that a misspelt line prevents no recall.
func (r *versionReader) readVersion(repo string, n int) (listVersion, error) {
	version := listVersion{}
	for _, lines := range r.selectLines(repo) {
		for _, line := range lines {
			if n < line.Newest || n > line.Oldest {
				continue
			}
			switch image, err := r.findImage(line); {
			case err != nil, image.isBlocked, image.digest == "" && line.Newest > 0:
				return nil, err
			case image.digest != "":
				version[line.ImageName] = image.digest
			}
		}
	}
	return version, nil
}

// findFallback returns the newest good earlier version and its number, if the current one has a blocked image, or a recall has
// taken a moving tag back. A version that lacks the pin's platforms is the last resort. One that was taken back returns only
// beside the moving tags that were released with it.
func (r *versionReader) findFallback(repo string) (fallback listVersion, number int, _ error) {
	if r.pin.earlierCount == 0 || r.blocked.IsZero() {
		return nil, 0, nil
	}
	first, moveErr := r.findVersionOfRecalledTags()
	current, err := r.readVersion(repo, 0)
	if err := cmp.Or(moveErr, err); err != nil || (current != nil && first == 0) {
		return nil, 0, err
	}
	for n := max(first, 1); n <= r.pin.earlierCount; n++ {
		if n != first && r.isTakenBack(repo, n) {
			continue
		}
		version, err := r.readVersion(repo, n)
		if err != nil || (len(version) > 0 && r.hasPlatforms(version)) {
			return version, n, err
		}
		if len(version) > 0 && fallback == nil {
			fallback = version
			number = n
		}
	}
	return fallback, number, nil
}

// hasPlatforms reports whether the centre has the pin's platforms of the images that a version adds to the current one.
func (r *versionReader) hasPlatforms(version listVersion) bool {
	filter := oci.WalkFilter{Platforms: sitelist.Image{Platforms: r.pin.Platforms}.ParsePlatforms()}
	for name, d := range version {
		if len(filter.Platforms) == 0 || slices.Contains(r.pin.named[name.Repo], name) {
			continue
		}
		for v, err := range block.WalkInView(r.view, name.Repo, d, filter) {
			if err != nil || v.State == oci.VisitMissing || (v.Digest == d && v.State == oci.VisitOtherPlatform) {
				return false
			}
		}
	}
	return true
}

// selectFallbacks sets p.fallback from p.lines.
func (p *Result) selectFallbacks(view *metadata.TagView, blocked block.Images) error {
	reader := p.newVersionReader(view, blocked)
	p.fallback = listVersion{}
	for repo := range p.named {
		version, _, err := reader.findFallback(repo)
		maps.Copy(p.fallback, version)
		if err != nil || p.Together {
			return err
		}
	}
	return nil
}

// listKeptImages returns the images, as they concern repo, of the earlier versions that depth recalls can reach. One recall
// can go back many versions, because it passes all that have the blocked image.
func (r *versionReader) listKeptImages(repo string, depth int) (listVersion, error) {
	if r.pin.earlierCount == 0 || (!r.pin.Together && r.pin.named[repo] == nil) {
		return nil, nil
	}
	kept := listVersion{}
	var numbers []int
	var newer map[digest.Digest]int // the images of the last good version, each with the recalls that it takes to reach it
	for n := 0; n <= r.pin.earlierCount; n++ {
		version, err := r.readVersion(repo, n)
		if err != nil {
			return nil, err
		}
		if len(version) == 0 {
			continue
		}
		recalls, byImage := recall.CountListRecalls(newer, version)
		if !r.isTakenBack(repo, n) { // such a version stays for the recall of a moving tag, but other recalls pass it
			newer = byImage
		}
		if n > 0 && recalls <= depth {
			maps.Copy(kept, version)
			numbers = append(numbers, n)
		}
	}
	return kept, r.addMovedImages(kept, numbers)
}
