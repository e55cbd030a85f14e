package fleet

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// listContentsSince returns the images of a list that the last report names, and of the lists that left after it.
// An element is nil for a list that this node does not know.
func (v siteView) listContentsSince(hash string) (contents []*content) {
	for _, sent := range v.sent.listSince(hash, v.known.SentCount) {
		contents = append(contents, v.site.lists.find(sent).content)
	}
	return contents
}

// findIncomplete returns what the last report says about a tag that the site did not serve as listed.
func (v siteView) findIncomplete(name sitelist.Name) (sitelist.IncompleteImage, bool) {
	for _, image := range v.known.Report.Incomplete {
		if image.Repo == name.Repo && image.Tag == name.Tag {
			return image, true
		}
	}
	return sitelist.IncompleteImage{}, false
}

// serves reports whether the site's last report proves that the site serves wanted, an entry of its current
// list. A report about an earlier list counts if that list and all that left since have the same entry.
func (v siteView) serves(wanted sitelist.Image) bool {
	if v.isUpToDate() {
		return true
	}
	isListedSince := func(hash string) bool {
		return hash != "" && !slices.ContainsFunc(v.listContentsSince(hash), func(list *content) bool {
			if list == nil {
				return true
			}
			image, _ := list.find(wanted.Name())
			image.Group = wanted.Group
			return !image.Equal(wanted)
		})
	}
	if _, isIncomplete := v.findIncomplete(wanted.Name()); isIncomplete || v.hasOtherMachine() || !isListedSince(v.known.Report.Current) {
		return false
	}
	return v.known.IsItemized || isListedSince(v.known.Report.Complete)
}

// findLastServed returns the image that a tag named at the site at its last report, or "" if that is not known.
func (v siteView) findLastServed(name sitelist.Name) digest.Digest {
	if image, isIncomplete := v.findIncomplete(name); isIncomplete {
		return image.Served
	}
	if list := v.site.lists.find(v.known.Report.Current).content; list != nil && v.known.IsItemized {
		if image, _ := list.find(name); !image.IsBlocked() {
			return image.Digest
		}
	}
	return ""
}

// imageSearch looks for one image in the lists of many sites, and reads each list once.
type imageSearch struct {
	repo, tag string // an empty tag stands for any
	digest    digest.Digest
	isBlocked bool
	found     map[*content][]sitelist.Image
}

func (e *evaluation) newImageSearch(repo, tag string, d digest.Digest) imageSearch {
	return imageSearch{repo: repo, tag: tag, digest: d, isBlocked: e.findBlock(d) >= 0, found: map[*content][]sitelist.Image{}}
}

// findEntries returns the entries for the image in list, which may be nil. Blocked entries bring no image, and do not count.
func (s imageSearch) findEntries(list *content) []sitelist.Image {
	entries, isKnown := s.found[list]
	if isKnown || list == nil {
		return entries
	}
	for _, image := range list.images {
		if s.matches(image.Repo, image.Tag, image.Digest) && !image.IsBlocked() {
			entries = append(entries, image)
		}
	}
	s.found[list] = entries
	return entries
}

// isBlockedIn reports whether list has a blocked entry for the image.
func (s imageSearch) isBlockedIn(list *content) bool {
	return slices.ContainsFunc(list.blocked, func(name sitelist.Name) bool {
		image, _ := list.find(name)
		return s.matches(image.Repo, image.Tag, image.Digest)
	})
}

func (s imageSearch) matches(repo, tag string, d digest.Digest) bool {
	return repo == s.repo && d == s.digest && (s.tag == "" || tag == s.tag)
}

// hasLastServed reports whether a tag named the image at the site at its last report.
func (v siteView) hasLastServed(image imageSearch) bool {
	report := v.known.Report
	return slices.ContainsFunc(report.Incomplete, func(i sitelist.IncompleteImage) bool { return image.matches(i.Repo, i.Tag, i.Served) }) ||
		slices.ContainsFunc(report.Leaving, func(t sitelist.LeavingTag) bool { return image.matches(t.Repo, t.Tag, t.Digest) }) ||
		slices.ContainsFunc(image.findEntries(v.site.lists.find(report.Current).content), func(i sitelist.Image) bool { return v.findLastServed(i.Name()) == i.Digest })
}

// hasUnknownTags reports whether the site may have tags that neither its report nor a list that this node knows shows.
func (v siteView) hasUnknownTags() bool {
	report := &v.known.Report
	return len(report.Leaving) < report.LeavingCount || v.isCloned() || slices.Contains(v.listContentsSince(report.Complete), nil)
}

// mayServe reports whether a list may have brought the image to the site, and no report shows it gone.
func (v siteView) mayServe(image imageSearch) bool {
	if !v.mayHaveImages() {
		return false
	}
	if v.hasUnknownTags() {
		return true
	}
	pending := v.listContentsSince(v.known.reportedList())
	if v.known.Report.Paused { // any other site goes on with the reported list after its report
		pending = pending[1:]
	}
	isPending := slices.ContainsFunc(pending, func(list *content) bool { return len(image.findEntries(list)) > 0 })
	return isPending || slices.ContainsFunc(v.listContentsSince(v.known.Report.Complete), func(list *content) bool {
		return slices.ContainsFunc(image.findEntries(list), func(i sitelist.Image) bool { return v.findLastServed(i.Name()) == "" })
	})
}
