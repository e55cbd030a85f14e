package offer

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// Releases are the releases of a pin with a list or with --newest.
type Releases struct {
	*recall.Series
	// ListImages returns the images of a release in a fixed order, with their Repository, Tag and Digest.
	ListImages func(recall.Release) iter.Seq[admin.ReleaseImage]
	// FindAuthor returns the account that has made a release, or "".
	FindAuthor func(recall.Release) string
}

// ReadReleases returns the releases of a pin with a list or with --newest, as far as they concern the repositories that
// mayList accepts. The result outlasts the view. Its Series is nil if there is no such repository.
func (p Pin) ReadReleases(view *metadata.TagView, mayList func(repo string) bool) (Releases, error) {
	if p.named == nil {
		return p.readNewestReleases(view, mayList)
	}
	if err := p.loadVersions(ViewSettings{view}); err != nil {
		return Releases{}, err
	}
	return p.readListReleases(view, mayList)
}

// readNewestReleases makes each repository a slot, which every new version tag moves.
func (p *Pin) readNewestReleases(view *metadata.TagView, mayList func(repo string) bool) (Releases, error) {
	versions := map[recall.Tag][]*recall.Version{} // oldest first
	moves := map[recall.Tag][]metadata.TagMove{}
	err := view.EachRepositoryIn(newScope(p), func(repo string) error {
		if !p.SelectsRepository(oci.Components(repo)) || !mayList(repo) {
			return nil
		}
		tags, _, err := (&repoReader{view: view, repo: repo}).readVersionTags(p)
		slices.SortFunc(tags, func(a, b *recall.Version) int { return recall.CompareNewestFirst(b.TagDetails, a.TagDetails) })
		slot := recall.Tag{Repo: repo}
		versions[slot] = tags
		for i, tag := range tags {
			moves[slot] = append(moves[slot], metadata.TagMove{Digest: tag.Digest, Time: tag.Set, IsCreation: i == 0})
		}
		return err
	})
	if err != nil || len(moves) == 0 {
		return Releases{}, err
	}
	series := recall.NewHistory(moves).ListReleases()
	listVersions := func(r recall.Release) iter.Seq2[string, *recall.Version] {
		return func(yield func(string, *recall.Version) bool) {
			for _, slot := range series.Slots {
				if i := series.FindMove(r, slot); i >= 0 && !yield(slot.Repo, versions[slot][i]) {
					return
				}
			}
		}
	}
	listImages := func(r recall.Release) iter.Seq[admin.ReleaseImage] {
		return func(yield func(admin.ReleaseImage) bool) {
			for repo, version := range listVersions(r) {
				if !yield(admin.ReleaseImage{Repository: repo, Tag: version.Name, Digest: version.Digest, Version: version.Name}) {
					return
				}
			}
		}
	}
	findAuthor := func(r recall.Release) string {
		for _, version := range listVersions(r) {
			if version.Set.Equal(r.Time) {
				return version.By
			}
		}
		return ""
	}
	return Releases{series, listImages, findAuthor}, nil
}

// resolvedLine is a line of a list with the images that it has stood for.
type resolvedLine struct {
	recall.ListLine
	moves []metadata.TagMove // at least one
}

func (p *Pin) readListReleases(view *metadata.TagView, mayList func(repo string) bool) (Releases, error) {
	lines, err := p.resolveLines(view, mayList)
	if err != nil || len(lines) == 0 {
		return Releases{}, err
	}
	var times []time.Time
	var hashes []digest.Digest
	for n := p.earlierCount; n >= 0; n-- {
		var text []byte
		for _, line := range lines {
			if line.Newest <= n && n <= line.Oldest {
				text = fmt.Appendln(text, line.ImageName)
			}
		}
		times = append(times, p.applied[n])
		hashes = append(hashes, digest.FromBytes(text))
	}
	series := recall.ListVersions(times, hashes)
	for i := range series.Releases[:p.earlierCount] { // only times connect the moves of a tag to the versions
		n := p.earlierCount - i
		series.Releases[i].IsGuessed = slices.ContainsFunc(lines, func(line resolvedLine) bool {
			return len(line.moves) > 1 && line.Newest <= n && n <= line.Oldest
		})
	}
	listImages := func(r recall.Release) iter.Seq[admin.ReleaseImage] {
		n := p.earlierCount - r.Index
		return func(yield func(admin.ReleaseImage) bool) {
			for _, line := range lines {
				if line.Newest <= n && n <= line.Oldest && !yield(line.findImage(p.applied, n)) {
					return
				}
			}
		}
	}
	return Releases{series, listImages, func(recall.Release) string { return "" }}, nil
}

// resolveLines returns the lines of all versions, sorted by their names.
func (p *Pin) resolveLines(view *metadata.TagView, mayList func(repo string) bool) (lines []resolvedLine, _ error) {
	for repo, own := range p.lines {
		if !mayList(repo) {
			continue
		}
		for _, line := range own {
			moves := []metadata.TagMove{{Digest: line.Digest}}
			if line.Digest == "" {
				stored, err := ReadMoves(view, repo, line.Tag)
				if err != nil {
					return nil, err
				}
				if len(stored) > 0 {
					moves = stored
				}
			}
			lines = append(lines, resolvedLine{line, moves})
		}
	}
	slices.SortFunc(lines, func(a, b resolvedLine) int { return cmp.Compare(a.String(), b.String()) })
	return lines, nil
}

// findImage returns the line's image in version n.
func (l resolvedLine) findImage(applied recall.ListTimes, n int) admin.ReleaseImage {
	i := len(l.moves) - 1
	if n > 0 {
		i = max(applied.CountMovesUntil(n, l.moves)-1, 0)
	}
	image := admin.ReleaseImage{Repository: l.Repo, Tag: l.Tag, Digest: l.moves[i].Digest}
	if l.Digest == "" && len(l.moves) == 1 {
		image.Version = l.Tag
	}
	return image
}

// ReadMoves returns the moves of a tag, or none if it does not exist. A tag that is older than the record of moves has one.
func ReadMoves(view *metadata.TagView, repo, tag string) ([]metadata.TagMove, error) {
	moves, err := view.TagMoves(repo, tag)
	if err != nil || len(moves) > 0 {
		return moves, err
	}
	found, err := view.Tag(repo, tag)
	if err != nil || found.Name == "" {
		return nil, err
	}
	replayed, err := view.MovedTags(repo) // below feature level 9, only the history has the moves
	if len(replayed[tag]) > 0 {
		return replayed[tag], err
	}
	return []metadata.TagMove{{Digest: found.Digest}}, err
}
