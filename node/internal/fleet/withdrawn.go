package fleet

import (
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// maxWithdrawnImages limits admin.WithdrawnAtSite.Images.
const maxWithdrawnImages = 3

// repositoryHistory says which images of one repository were replaced.
type repositoryHistory struct {
	takenBack map[digest.Digest][]string // the tags under which each image was taken back
	previous  map[string]digest.Digest   // the image that each tag named before its last move
}

func readRepositoryHistory(view *metadata.TagView, e *evaluation, repo string) (repositoryHistory, error) {
	h := repositoryHistory{takenBack: map[digest.Digest][]string{}, previous: map[string]digest.Digest{}}
	moved, err := view.MovedTags(repo)
	if err != nil {
		return h, err
	}
	for _, tag := range slices.Sorted(maps.Keys(moved)) {
		h.addMoves(tag, moved[tag])
	}
	for _, p := range e.pins {
		hasVersions := p.List != "" || p.Newest > 0
		if !hasVersions || !p.SelectsRepository(oci.Components(repo)) {
			continue
		}
		releases, err := p.ReadReleases(view, func(other string) bool { return other == repo })
		if err != nil {
			return h, err
		}
		h.addReleases(releases)
	}
	return h, nil
}

// addMoves adds the moves of a tag. An image's last move decides, because an image can be released again.
func (h repositoryHistory) addMoves(tag string, moves []metadata.TagMove) {
	if len(moves) < 2 || oci.AttachedTo(tag) != "" {
		return
	}
	h.previous[tag] = moves[len(moves)-2].Digest
	isDecided := map[digest.Digest]bool{moves[len(moves)-1].Digest: true}
	for _, move := range slices.Backward(moves) {
		if move.IsTakenBack && !isDecided[move.Digest] {
			h.takenBack[move.Digest] = append(h.takenBack[move.Digest], tag)
		}
		isDecided[move.Digest] = true
	}
}

// addReleases is addMoves for a pin whose tags do not move.
func (h repositoryHistory) addReleases(releases offer.Releases) {
	if releases.Series == nil {
		return
	}
	isDecided := map[digest.Digest]bool{"": true}
	for _, release := range slices.Backward(releases.Series.Releases) {
		for image := range releases.ListImages(release) {
			if release.IsTakenBack && !isDecided[image.Digest] {
				h.takenBack[image.Digest] = append(h.takenBack[image.Digest], image.Tag)
			}
			isDecided[image.Digest] = true
		}
	}
}

// findBlock returns the index of the oldest block of an image among the directives, or -1.
func (e *evaluation) findBlock(d digest.Digest) int {
	return slices.IndexFunc(e.directives.Blocks, func(b sitelist.Block) bool { return b.Digest == d || slices.Contains(b.Parts, d) })
}

// rankBlocks ranks the blocks among the directives.
func (e *evaluation) rankBlocks(centre string) blockRanks {
	ranks := blockRanks{}
	for i, b := range e.directives.Blocks {
		ranks[b.Mark(centre)] = i + 1
	}
	return ranks
}

// isRefused reports whether a site refuses pulls of an image, given the number of blocks that it has confirmed.
func (e *evaluation) isRefused(d digest.Digest, confirmedBlocks int) bool {
	i := e.findBlock(d)
	return i >= 0 && i < confirmedBlocks
}

// taggedImage is an image under one of its tags.
type taggedImage struct {
	sitelist.Name
	digest digest.Digest
}

// listPair leads from a list that a site may serve, which is nil if this node does not know it, to its current list.
type listPair struct{ from, to *content }

// withdrawnSearch looks for withdrawn images at many sites, and reads each list and each repository once.
type withdrawnSearch struct {
	view       *metadata.TagView
	evaluation *evaluation
	ranks      blockRanks
	histories  map[string]repositoryHistory
	dropped    map[listPair][]taggedImage
	images     map[taggedImage]*imageSearch // nil for an image that is not withdrawn
	err        error                        // the first failure to read a history
}

// findWithdrawnAtSites returns the sites that may still serve an image that was taken back or blocked.
func (c *Centre) findWithdrawnAtSites(found survey) (result admin.WithdrawnAtSites, _ error) {
	centre, err := c.centreID()
	if err != nil {
		return result, err
	}
	s := withdrawnSearch{
		evaluation: found.evaluation, ranks: found.evaluation.rankBlocks(centre), histories: map[string]repositoryHistory{},
		dropped: map[listPair][]taggedImage{}, images: map[taggedImage]*imageSearch{},
	}
	err = c.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		s.view = view
		for _, v := range found.sites {
			images := s.listLingering(v)
			if len(images) == 0 {
				continue
			}
			result.Count++
			if len(result.Sites) == maxNamedSites {
				continue
			}
			site, err := s.describeSite(v, images)
			if err != nil {
				return err
			}
			result.Sites = append(result.Sites, site)
		}
		return s.err
	})
	return result, err
}

// listLingering returns the withdrawn images that the site may serve, each under one tag.
func (s *withdrawnSearch) listLingering(v siteView) (images []imageSearch) {
	isFound := map[oci.ImageID]bool{}
	for _, candidate := range s.listCandidates(v) {
		id := oci.ImageID{Repository: candidate.Repo, Digest: candidate.digest}
		image := s.findIfWithdrawn(candidate)
		if image == nil || isFound[id] {
			continue
		}
		isRefused := image.isBlocked && s.evaluation.isRefused(image.digest, s.ranks.countConfirmed(v))
		if !isRefused && v.isLingering(*image) {
			isFound[id] = true
			images = append(images, *image)
		}
	}
	return images
}

// listCandidates returns the images that the site may serve beside its current list, first those that it has reported.
func (s *withdrawnSearch) listCandidates(v siteView) (images []taggedImage) {
	if !v.mayHaveImages() {
		return nil
	}
	report := &v.known.Report
	for _, tag := range report.Incomplete {
		images = append(images, taggedImage{sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}, tag.Served})
	}
	for _, tag := range report.Leaving {
		images = append(images, taggedImage{tag.Name, tag.Digest})
	}
	for _, list := range v.listContentsSince(report.Complete) {
		change := listPair{from: list, to: v.list.content}
		if _, isKnown := s.dropped[change]; !isKnown {
			s.dropped[change] = s.listDropped(change)
		}
		images = append(images, s.dropped[change]...)
	}
	return images
}

// listDropped returns the images that a change takes from their tags.
func (s *withdrawnSearch) listDropped(change listPair) (images []taggedImage) {
	if change.from == nil {
		return s.listPredecessors(change.to)
	}
	for _, before := range change.from.images {
		now, _ := change.to.find(before.Name())
		if now.Digest != before.Digest || now.IsBlocked() {
			images = append(images, taggedImage{before.Name(), before.Digest})
		}
	}
	return images
}

// listPredecessors stands in for a forgotten list. It returns what the tags of list named before their last move or block.
func (s *withdrawnSearch) listPredecessors(list *content) (images []taggedImage) {
	for _, entry := range list.images {
		if entry.IsBlocked() {
			images = append(images, taggedImage{entry.Name(), entry.Digest})
		}
		if previous := s.readHistory(entry.Repo).previous[entry.Tag]; previous != "" {
			images = append(images, taggedImage{entry.Name(), previous})
		}
	}
	return images
}

// findIfWithdrawn returns the search for an image that was taken back or blocked, and nil for any other.
func (s *withdrawnSearch) findIfWithdrawn(image taggedImage) *imageSearch {
	search, isKnown := s.images[image]
	if isKnown || image.digest == "" {
		return search
	}
	isTakenBack := len(s.readHistory(image.Repo).takenBack[image.digest]) > 0
	if isTakenBack || s.evaluation.findBlock(image.digest) >= 0 {
		search = new(s.evaluation.newImageSearch(image.Repo, image.Tag, image.digest))
	}
	s.images[image] = search
	return search
}

func (s *withdrawnSearch) readHistory(repo string) repositoryHistory {
	history, isKnown := s.histories[repo]
	if !isKnown && s.err == nil {
		history, s.err = readRepositoryHistory(s.view, s.evaluation, repo)
		s.histories[repo] = history
	}
	return history
}

func (s *withdrawnSearch) describeSite(v siteView, images []imageSearch) (admin.WithdrawnAtSite, error) {
	shown := images[:min(len(images), maxWithdrawnImages)]
	site := admin.WithdrawnAtSite{LingeringSite: v.describeLingering(images[0]), MoreImages: len(images) - len(shown)}
	var ids []oci.ImageID
	for _, image := range shown {
		ids = append(ids, oci.ImageID{Repository: image.repo, Digest: image.digest})
	}
	versions, err := offer.ReadVersionTags(s.view, ids)
	for _, image := range shown {
		described := admin.ReleaseImage{Repository: image.repo, Tag: image.tag, Digest: image.digest}
		described.Version = findVersion(versions, sitelist.Name{Repo: image.repo, Tag: image.tag}, image.digest)
		if image.isBlocked {
			described.State = admin.ImageBlocked
		}
		site.Images = append(site.Images, described)
	}
	return site, err
}
