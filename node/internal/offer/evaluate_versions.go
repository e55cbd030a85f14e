package offer

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// listLine is a name with the versions of a list that have it, numbered as in earlierVersions.
type listLine struct {
	admin.ImageName
	newest, oldest int
	isTakenBack    bool // the list has since returned to the line that this one replaced
}

// loadVersions sets p.lines, if p names single images. Only the owner of a new copy of the pin may call it.
func (p *Pin) loadVersions(from settings.Reader) error {
	if p.named == nil {
		return nil
	}
	versions, _, err := readVersions(from, p.SitePin)
	p.lines = map[string][]listLine{}
	p.earlierCount = versions.Count
	p.applied = versions.Applied
	for i, name := range p.ListImages() {
		line := listLine{ImageName: name}
		if i < len(versions.Oldest) {
			line.oldest = versions.Oldest[i]
		}
		p.lines[name.Repo] = append(p.lines[name.Repo], line)
	}
	for _, removed := range versions.Removed {
		names, _ := admin.NameList(removed.Line).Parse() // it was checked as a part of its list
		for _, name := range names {
			p.lines[name.Repo] = append(p.lines[name.Repo], listLine{ImageName: name, newest: removed.Newest, oldest: removed.Oldest})
		}
	}
	for _, lines := range p.lines {
		markTakenBack(lines)
	}
	return err
}

// markTakenBack marks, among the lines of one repository, those that came and went while another was absent, if its return
// replaced one of them. As with a tag, the return of a line that was itself taken back is a new release.
func markTakenBack(lines []listLine) {
	var oldestFirst []*listLine
	for i := range lines {
		oldestFirst = append(oldestFirst, &lines[i])
	}
	slices.SortStableFunc(oldestFirst, func(a, b *listLine) int { return cmp.Compare(b.oldest, a.oldest) })
	lastByName := map[admin.ImageName]*listLine{}
	for _, line := range oldestFirst {
		before := lastByName[line.ImageName]
		lastByName[line.ImageName] = line
		if before == nil || before.isTakenBack {
			continue
		}
		isBetween := func(other listLine) bool { return other.oldest < before.newest && other.newest > line.oldest }
		isReplaced := func(other listLine) bool { return isBetween(other) && other.newest == line.oldest+1 }
		if !slices.ContainsFunc(lines, isReplaced) {
			continue
		}
		for i := range lines {
			lines[i].isTakenBack = lines[i].isTakenBack || isBetween(lines[i])
		}
	}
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
	images  map[listLine]listedImage
}

type listedImage struct {
	digest    digest.Digest // empty if the centre lacks the image
	isBlocked bool
}

func (p *Pin) newVersionReader(view *metadata.TagView, blocked block.Images) *versionReader {
	return &versionReader{pin: p, view: view, blocked: blocked, images: map[listLine]listedImage{}}
}

func (r *versionReader) findImage(line listLine) (listedImage, error) {
	image, isKnown := r.images[line]
	if isKnown {
		return image, nil
	}
	reader := repoReader{view: r.view, repo: line.Repo, blocked: r.blocked}
	tags, err := reader.listNamedTags([]admin.ImageName{line.ImageName})
	if len(tags) > 0 {
		image = listedImage{tags[0].Digest, reader.isBlocked(r.pin, tags[0])}
	} else if line.newest == 0 && err == nil && !r.blocked.IsZero() {
		image.isBlocked, err = r.wasRecalled(line)
	}
	r.images[line] = image
	return image, err
}

// wasRecalled reports whether a line that the centre lacks may have named a blocked image.
func (r *versionReader) wasRecalled(absent listLine) (bool, error) {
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
func (r *versionReader) selectLines(repo string) map[string][]listLine {
	if r.pin.Together {
		return r.pin.lines
	}
	return map[string][]listLine{repo: r.pin.lines[repo]}
}

// isTakenBack reports whether version n, as it concerns repo, has a line from which the list was taken back.
func (r *versionReader) isTakenBack(repo string, n int) bool {
	for _, lines := range r.selectLines(repo) {
		if slices.ContainsFunc(lines, func(line listLine) bool { return line.isTakenBack && line.newest <= n && n <= line.oldest }) {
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
			if n < line.newest || n > line.oldest {
				continue
			}
			switch image, err := r.findImage(line); {
			case err != nil, image.isBlocked, image.digest == "" && line.newest > 0:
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
		recalls, byImage := countRecalls(newer, version)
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

// countRecalls returns the least number of recalls that leads to a version, and to each of its images. newer is the
// second result for the next newer good version, or nil if there is none.
func countRecalls(newer map[digest.Digest]int, version listVersion) (recalls int, byImage map[digest.Digest]int) {
	byImage = map[digest.Digest]int{}
	for _, d := range version {
		byImage[d] = 0
	}
	if newer == nil {
		return 0, byImage
	}
	recalls = slices.Max(slices.Collect(maps.Values(newer))) + 1 // if all are shared, the newer one may still be waiting for a push
	for d, before := range newer {
		if _, isShared := byImage[d]; !isShared {
			recalls = min(recalls, before+1)
		}
	}
	for d := range byImage {
		byImage[d] = recalls
		if before, isShared := newer[d]; isShared {
			byImage[d] = min(before, recalls)
		}
	}
	return recalls, byImage
}
