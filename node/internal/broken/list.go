package broken

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A page ends at the first of these limits.
const (
	maxPageManifests = 2000
	maxPageParts     = 20_000
	maxPageBroken    = 200
	maxPageTime      = 5 * time.Second // for reading manifests, of which large ones come from other nodes
)

// syncTimeout is how long a list waits for this replica to catch up with the leader.
const syncTimeout = 2 * time.Second

// ListBroken implements api.BrokenImages.
func (s *Service) ListBroken(ctx context.Context, scope metadata.Scope, matches func(repo string) bool, after string) (admin.BrokenList, error) {
	list := admin.BrokenList{Images: []admin.BrokenImage{}, Degraded: !s.catchUp(ctx)}
	images, next, err := s.readPage(ctx, scope, matches, after)
	if err == nil {
		err = s.countDamage(ctx, images)
	}
	if err != nil {
		return list, err
	}
	images = slices.DeleteFunc(images, func(i *image) bool {
		isUnusedIndex := i.lacksAllPlatforms && len(i.tags) == 0 // a rollback leaves one behind, and nothing of it was lost
		return !i.isBroken() || isUnusedIndex
	})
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
			restriction := s.rollbackRestriction(i.repo, tag, i.isBlocked())
			if i.awaitsBucket() && !i.isBlocked() {
				restriction = admin.RestrictionBucket
			}
			list.Images = append(list.Images, admin.BrokenImage{
				Repository: i.repo, Tag: tag, Digest: i.digest, Lost: i.lost, Unavailable: i.unavailable + i.unproven + i.inBucket,
				Restriction: restriction, LacksAllPlatforms: i.lacksAllPlatforms,
			})
		}
	}
	list.Together, err = s.planRollbacks(ctx, list.Images)
	return list, err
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
func (s *Service) readPage(ctx context.Context, scope metadata.Scope, matches func(repo string) bool, after string) (images []*image, next string, err error) {
	repo, last, _ := strings.Cut(after, "@")
	if after != "" && (oci.CheckName(repo) != nil || digest.Digest(last).Validate() != nil) {
		return nil, "", oci.ErrUnsupported.Because("after must be the value of next from the previous page")
	}
	manifests := 0
	parts := 0
	began := time.Now()
	var readErr error
	err = s.Catalog.ImagesAfter(ctx, scope, repo, digest.Digest(last), matches, func(repo string, d digest.Digest, tags []string) bool {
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
