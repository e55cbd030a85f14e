package broken

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A page ends at the first of these limits.
const (
	maxPageManifests = 2000
	maxPageParts     = 20_000
	maxPageBroken    = 200
	maxPageTime      = 5 * time.Second // for reading manifests, of which large ones come from other nodes
)

const (
	// maxCandidates is how many earlier images of a tag are tried.
	maxCandidates = 100
	// candidatesPerRound is how many of them are checked with the same requests to the members.
	candidatesPerRound = 5
	// historyPageSize is the number of changes that are read at once.
	historyPageSize = 10_000
	// syncTimeout is how long a list waits for this replica to catch up with the leader.
	syncTimeout = 2 * time.Second
)

// ListBroken implements api.BrokenImages.
func (s *Service) ListBroken(ctx context.Context, matches func(repo string) bool, after string) (admin.BrokenList, error) {
	list := admin.BrokenList{Images: []admin.BrokenImage{}, Degraded: !s.catchUp(ctx)}
	images, next, err := s.readPage(ctx, matches, after)
	if err == nil {
		err = s.countDamage(ctx, images)
	}
	if err != nil {
		return list, err
	}
	images = slices.DeleteFunc(images, func(i *image) bool { return !i.isBroken() })
	list.Next = next
	if len(images) > maxPageBroken {
		images = images[:maxPageBroken]
		list.Next = images[maxPageBroken-1].cursor()
	}
	for _, i := range images {
		tags := i.tags
		if len(tags) == 0 {
			tags = []string{""}
		}
		for _, tag := range tags {
			list.Images = append(list.Images, admin.BrokenImage{
				Repository: i.repo, Tag: tag, Digest: i.digest, Lost: i.lost, Unavailable: i.unavailable + i.unproven,
				Restriction: s.rollbackRestriction(i.repo, tag),
			})
		}
	}
	return list, s.findLastComplete(ctx, list.Images)
}

func (s *Service) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return s.Catalog.Sync(ctx) == nil
}

// cursor returns the value of admin.BrokenList.Next for a page that ends with i.
func (i *image) cursor() string { return i.repo + "@" + i.digest.String() }

// readPage returns the page of images that follows the cursor after, with their parts. It omits the untagged
// children of an index, because the index represents them. next is "" on the last page.
func (s *Service) readPage(ctx context.Context, matches func(repo string) bool, after string) (images []*image, next string, err error) {
	repo, last, _ := strings.Cut(after, "@")
	if after != "" && (oci.CheckName(repo) != nil || digest.Digest(last).Validate() != nil) {
		return nil, "", oci.ErrUnsupported.Because("after must be the value of next from the previous page")
	}
	manifests := 0
	parts := 0
	began := time.Now()
	var readErr error
	err = s.Catalog.ImagesAfter(ctx, repo, digest.Digest(last), matches, func(repo string, d digest.Digest, tags []string) bool {
		i := &image{repo: repo, digest: d, tags: tags}
		var parents []digest.Digest // includes d itself
		if len(tags) == 0 {
			parents, readErr = s.Catalog.NamedBy(repo, d)
		}
		if readErr == nil && len(parents) <= 1 {
			readErr = s.loadImageParts(ctx, i)
			images = append(images, i)
			parts += len(i.parts.Parts)
		}
		manifests++
		if manifests == maxPageManifests || parts >= maxPageParts || time.Since(began) > maxPageTime {
			next = i.cursor()
		}
		return readErr == nil && next == ""
	})
	if readErr != nil {
		err = readErr
	}
	return images, next, err
}

// tagName is a tag with its repository.
type tagName struct{ repo, tag string }

// tagSearch is the search for the last complete image of one broken tag.
type tagSearch struct {
	row *admin.BrokenImage
	// moves are the changes that moved the tag, newest first. Before of each is a candidate.
	moves      []metadata.NameChange
	sawCreated bool // the history has reached the creation of the tag; older images belong to a tag that was deleted
}

// findLastComplete sets LastComplete in each row to the most recent earlier image of its tag that can still
// be pulled in full, if it finds one.
func (s *Service) findLastComplete(ctx context.Context, rows []admin.BrokenImage) error {
	searches := map[tagName]*tagSearch{}
	for i, row := range rows {
		if row.Tag != "" {
			searches[tagName{row.Repository, row.Tag}] = &tagSearch{row: &rows[i]}
		}
	}
	if len(searches) == 0 {
		return nil
	}
	if err := s.loadTagMoves(ctx, searches); err != nil {
		return err
	}
	for len(searches) > 0 {
		if err := s.checkNextEarlierImages(ctx, searches); err != nil {
			return err
		}
	}
	return nil
}

// loadTagMoves collects for each search the history records that moved its tag, in one pass over the history.
func (s *Service) loadTagMoves(ctx context.Context, searches map[tagName]*tagSearch) error {
	isSought := func(repo string, tags []string) bool {
		return len(tags) == 1 && searches[tagName{repo, tags[0]}] != nil
	}
	for before := uint64(0); ; {
		page, err := s.Catalog.History(ctx, before, historyPageSize, isSought)
		if err != nil {
			return err
		}
		for _, change := range page.Items {
			before = change.Number
			switch search := searches[tagName{change.Repository, change.Tags[0]}]; {
			case search.sawCreated || change.Kind != metadata.TagSet:
			case change.Before == "":
				search.sawCreated = true
			case len(search.moves) < maxCandidates:
				search.moves = append(search.moves, change)
			}
		}
		if !page.More {
			return nil
		}
	}
}

// checkNextEarlierImages checks the next few earlier images of each tag in searches. It deletes a search once
// it has found a complete image or has no candidates left.
func (s *Service) checkNextEarlierImages(ctx context.Context, searches map[tagName]*tagSearch) error {
	byCursor := map[string]*image{} // several tags may have had the same image
	var images []*image
	candidate := func(move metadata.NameChange) *image {
		i := &image{repo: move.Repository, digest: move.Before}
		if byCursor[i.cursor()] == nil {
			byCursor[i.cursor()] = i
			images = append(images, i)
		}
		return byCursor[i.cursor()]
	}
	for _, search := range searches {
		for _, move := range search.moves[:min(candidatesPerRound, len(search.moves))] {
			candidate(move)
		}
	}
	if err := s.inspect(ctx, images...); err != nil {
		return err
	}
	for name, search := range searches {
		tried := search.moves[:min(candidatesPerRound, len(search.moves))]
		search.moves = search.moves[len(tried):]
		at := slices.IndexFunc(tried, func(move metadata.NameChange) bool { return candidate(move).isComplete() })
		if at >= 0 {
			search.row.LastComplete, search.row.Replaced = tried[at].Before, tried[at].Time
		}
		if at >= 0 || len(search.moves) == 0 {
			delete(searches, name)
		}
	}
	return nil
}
