package release

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

const (
	defaultPageSize = 20
	// maxImagesPerResponse shortens the pages of large or many groups, because each image is inspected.
	maxImagesPerResponse = 5000
)

// ListReleases implements api.Releases.
func (s *Service) ListReleases(ctx context.Context, viewer api.ReleaseViewer, q admin.ReleaseQuery) (admin.ReleaseList, error) {
	list := admin.ReleaseList{Groups: []admin.ReleaseGroup{}}
	if err := s.Catalog.Sync(ctx); err != nil {
		return list, err
	}
	var groups []group
	err := s.read(viewer, func(r *reader) (err error) {
		if groups, err = r.readGroups(q); err != nil {
			return err
		}
		list.Warnings, err = r.warnOfUnlistedTags(groups)
		return err
	})
	if err != nil || len(groups) == 0 {
		return list, err
	}
	var classes []*fleet.SiteClass
	var warnings []string
	var survey sync.WaitGroup // asks the members while the images are inspected
	survey.Go(func() { classes, warnings = s.surveySites(ctx, viewer) })
	defer survey.Wait()
	var counts []func(*admin.ReleaseGroup)
	for _, g := range groups {
		newest := len(g.Series.Releases) - 1
		if q.Before != "" {
			before, isFound := g.FindID(q.Before)
			if !isFound { // it belongs to another group
				continue
			}
			newest = before.Index - 1
		}
		page := g.readPage(newest, cmp.Or(q.Limit, defaultPageSize), maxImagesPerResponse/len(groups))
		counts = append(counts, func(page *admin.ReleaseGroup) { g.countSites(page, newest, classes, viewer) })
		if viewer.SeesAccounts {
			s.addAuthors(g, page.Releases, newest)
		}
		list.Groups = append(list.Groups, page)
	}
	if len(list.Groups) == 0 {
		return list, newUnknownIDError(q.Before)
	}
	err = s.addImageFacts(ctx, list.Groups)
	survey.Wait()
	for i, countSites := range counts {
		countSites(&list.Groups[i])
		list.Warnings = append(list.Warnings, warnOfUncounted(list.Groups[i])...)
	}
	list.Warnings = append(list.Warnings, warnings...)
	return list, err
}

func newUnknownIDError(id string) error {
	return oci.ErrUnsupported.Because("these tags have no release %.40q; flotilla releases shows the IDs", id)
}

// readPage returns the group with up to limit releases, from the index newest backwards. It ends once it has maxImages.
func (g group) readPage(newest, limit, maxImages int) admin.ReleaseGroup {
	page := g.ReleaseGroup
	page.Releases = []admin.Release{}
	images := 0
	for i := newest; i >= 0; i-- {
		if n := len(page.Releases); n > 0 && (n == limit || images >= maxImages) {
			page.Next = page.Releases[n-1].ID
			break
		}
		release := g.describeRelease(i)
		images += len(release.Images)
		page.Releases = append(page.Releases, release)
	}
	return page
}

func (g group) describeRelease(i int) admin.Release {
	r := g.Series.Releases[i]
	release := admin.Release{
		ID: r.ID, Time: r.Time, Images: []admin.ReleaseImage{}, Current: i == len(g.Series.Releases)-1,
		Guessed: r.IsGuessed, Pushes: r.Pushes, TakenBack: r.IsTakenBack, ReturnsTo: r.ReturnsTo, Recall: r.Recalled != "",
	}
	wasThere := map[admin.ReleaseImage]bool{}
	if i > 0 {
		for image := range g.ListImages(g.Series.Releases[i-1]) {
			wasThere[image] = true
		}
	}
	for image := range g.ListImages(r) {
		image.Changed = !wasThere[image]
		release.Images = append(release.Images, image)
	}
	return release
}

// addAuthors fills in the accounts of a page whose first release has the index newest.
func (s *Service) addAuthors(g group, page []admin.Release, newest int) {
	for i := range page {
		r := g.Series.Releases[newest-i]
		if g.FindAuthor != nil {
			page[i].Account = g.FindAuthor(r)
		} else if change, isFound := s.findChange(r.Number); isFound && change.Time.Equal(r.Time) { // a restored move has a foreign number
			page[i].Account = change.By
		}
	}
}

// findChange returns the entry of the history with a number, unless it has expired or cannot be read.
func (s *Service) findChange(number uint64) (metadata.NameChange, bool) {
	if number == 0 {
		return metadata.NameChange{}, false
	}
	changes, _, err := s.Catalog.HistoryAfter(number-1, 1)
	if err != nil || len(changes) == 0 || changes[0].Number != number {
		return metadata.NameChange{}, false
	}
	return changes[0], true
}

// countSites fills in the sites of a page whose first release has the index newest.
func (g group) countSites(page *admin.ReleaseGroup, newest int, classes []*fleet.SiteClass, viewer api.ReleaseViewer) {
	oldest := newest + 1 - len(page.Releases)
	if len(classes) > 0 && len(page.Releases) > 0 && page.Releases[0].Current && !page.Releases[0].Blocked {
		page.Rollout = fleet.SummarizeRollout(classes, g.findCurrentEntries)
	}
	if !viewer.SeesSiteNames {
		page.Rollout = admin.Rollout{All: page.Rollout.All}
	}
	for _, class := range classes {
		entries := g.findCurrentEntries(class)
		isUnknown := func(entry sitelist.Image) bool {
			return class.FindServed(entry.Name()) == "" && !class.IsKnownToLack(entry.Name())
		}
		served := g.findNewestAt(class, class.FindServed, oldest)
		switch {
		case served > newest: // an earlier page has counted the class
		case served >= 0:
			release := &page.Releases[newest-served]
			addSites(&release.Serving, class, viewer)
			class.CountRuns(&release.RunCounts, selectServedImages(class, release.Images))
		case !class.HasList(), slices.ContainsFunc(entries, isUnknown):
			addSites(&page.Unknown, class, viewer)
		case len(entries) == 0: // the class does not follow the group
		case g.findNewestAt(class, class.FindServed, 0) >= 0:
			addSites(&page.Older, class, viewer)
		default:
			addSites(&page.Unmatched, class, viewer)
		}
		if !class.IsStaged {
			continue
		}
		findListed := func(name sitelist.Name) digest.Digest {
			if image, _ := class.FindListed(name); !image.IsBlocked() {
				return image.Digest
			}
			return ""
		}
		if staged := g.findNewestAt(class, findListed, oldest); staged != served && oldest <= staged && staged <= newest {
			addSites(&page.Releases[newest-staged].Staged, class, viewer)
		}
	}
}

// selectServedImages returns those images of a release that the sites of a class serve.
func selectServedImages(class *fleet.SiteClass, images []admin.ReleaseImage) (served []sitelist.Image) {
	for _, image := range images {
		if image.Digest == "" {
			continue
		}
		byTag := class.FindServed(sitelist.Name{Repo: image.Repository, Tag: image.Tag})
		byDigest := class.FindServed(sitelist.Name{Repo: image.Repository, Tag: sitelist.DigestTag(image.Digest)})
		if byTag == image.Digest || byDigest == image.Digest {
			served = append(served, sitelist.Image{Repo: image.Repository, Tag: image.Tag, Digest: image.Digest})
		}
	}
	return served
}

// findCurrentEntries returns the entries that the list of a class has for the current release.
func (g group) findCurrentEntries(class *fleet.SiteClass) (entries []sitelist.Image) {
	for image := range g.ListImages(g.GetCurrent()) {
		entry, isListed := class.FindListed(sitelist.Name{Repo: image.Repository, Tag: image.Tag})
		if !isListed && image.Digest != "" && g.Kind == admin.ReleasesOfList { // a line may name the digest
			entry, isListed = class.FindListed(sitelist.Name{Repo: image.Repository, Tag: sitelist.DigestTag(image.Digest)})
		}
		if isListed {
			entries = append(entries, entry)
		}
	}
	return entries
}

// warnOfUncounted names the sites that count for no release of a group.
func warnOfUncounted(g admin.ReleaseGroup) (warnings []string) {
	if g.Unknown.Count > 0 {
		warnings = append(warnings, fmt.Sprintf("sites that may serve any release of %s, because their reports are incomplete: %s", g.Name(), g.Unknown))
	}
	if g.Unmatched.Count > 0 {
		warnings = append(warnings, fmt.Sprintf("sites whose images match no single release of %s: %s", g.Name(), g.Unmatched))
	}
	return warnings
}

// findNewestAt returns the index of the newest release, down to oldest, whose images findImage gives, or -1. The images
// that the sites are not meant to have do not count.
func (g group) findNewestAt(class *fleet.SiteClass, findImage func(sitelist.Name) digest.Digest, oldest int) int {
	isWanted := func(name sitelist.Name) bool {
		if g.Kind != admin.ReleasesOfTags {
			return class.HasRepository(name.Repo)
		}
		_, isListed := class.FindListed(name)
		return isListed
	}
	for i := len(g.Series.Releases) - 1; i >= oldest; i-- {
		matches := false
		for image := range g.ListImages(g.Series.Releases[i]) {
			name := sitelist.Name{Repo: image.Repository, Tag: image.Tag}
			if !isWanted(name) {
				continue
			}
			matches = image.Digest != "" && findImage(name) == image.Digest
			if !matches && image.Digest != "" && g.Kind == admin.ReleasesOfList { // a line may name the digest
				matches = findImage(sitelist.Name{Repo: name.Repo, Tag: sitelist.DigestTag(image.Digest)}) == image.Digest
			}
			if !matches {
				break
			}
		}
		if matches {
			return i
		}
	}
	return -1
}

// addImageFacts fills in the versions and states of all images.
func (s *Service) addImageFacts(ctx context.Context, groups []admin.ReleaseGroup) error {
	var images []api.ImageID
	for _, g := range groups {
		for _, release := range g.Releases {
			for _, image := range release.Images {
				images = append(images, api.ImageID{Repository: image.Repository, Digest: image.Digest})
			}
		}
	}
	facts, err := s.readImageFacts(ctx, images, images)
	for _, g := range groups {
		for i := range g.Releases {
			facts.fillRelease(&g.Releases[i])
		}
	}
	return err
}

func (f imageFacts) fillRelease(release *admin.Release) {
	for i := range release.Images {
		image := &release.Images[i]
		image.Version = cmp.Or(image.Version, f.findVersion(image.Repository, image.Tag, image.Digest))
		image.State = f.findState(image.Repository, image.Digest)
		release.Blocked = release.Blocked || image.State == admin.ImageBlocked
		release.Incomplete = release.Incomplete || (image.State != "" && image.State != admin.ImageBlocked)
	}
}
