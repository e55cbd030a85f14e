package retention

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// firstBuildYear separates real build times from the constants of reproducible builds, such as 1970 and 1980.
const firstBuildYear = 2013

// DateMigratedTags gives the tags of a repository that was taken over their age and order: a registry does not
// tell when a tag was pushed, and the copy would count as the push. If every image states a build time, that is
// its tags' time. Otherwise they are ordered by version. It leaves tags alone that were set after copiedBy.
func (s *Service) DateMigratedTags(ctx context.Context, repo string, copiedBy time.Time, compareVersions func(a, b string) int) error {
	var tags []metadata.TagDetails
	if err := s.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		tags, err = view.TagsByImage(repo)
		return err
	}); err != nil {
		return err
	}
	tags = slices.DeleteFunc(tags, func(tag metadata.TagDetails) bool { return oci.AttachedTo(tag.Name) != "" || tag.Set.After(copiedBy) })
	built := map[digest.Digest]time.Time{}
	var copied time.Time
	for _, tag := range tags {
		copied = latest(copied, tag.Set)
		if built == nil || !built[tag.Digest].IsZero() {
			continue
		}
		at, err := s.cfg.BuildTime(ctx, repo, tag.Digest)
		if err != nil {
			return err
		}
		built[tag.Digest] = at
		if at.Year() < firstBuildYear || at.After(copiedBy) {
			built = nil
		}
	}
	slices.SortFunc(tags, func(a, b metadata.TagDetails) int { return compareVersions(b.Name, a.Name) })
	targets := make([]metadata.TagTarget, len(tags))
	for i, tag := range tags { // the offset orders images that were built at the same time, too
		set := cmp.Or(built[tag.Digest], copied).Add(-time.Duration(i) * time.Microsecond)
		targets[i] = metadata.TagTarget{Repo: repo, Tag: tag.Name, Digest: tag.Digest, Set: set}
	}
	for batch := range slices.Chunk(targets, metadata.MaxTagsAtOnce) {
		if err := s.cfg.Catalog.SetTags(metadata.WithAutomatic(metadata.WithSingleZone(ctx)), batch); err != nil {
			return err
		}
	}
	return nil
}
