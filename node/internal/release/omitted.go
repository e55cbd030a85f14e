package release

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// describePassed returns warnings that name releases from Series.ListPassed.
func (r *reader) describePassed(series *recall.Series, passed []recall.Release) (warnings []string, _ error) {
	if len(passed) == 0 {
		return nil, nil
	}
	for _, release := range passed[:min(len(passed), maxNamedSkips)] {
		why, err := r.explainTakenBack(series, release)
		if err != nil {
			return nil, err
		}
		warnings = append(warnings, fmt.Sprintf("skipped the release %s, because %s", release.ID, cmp.Or(why, "it was rolled back before")))
	}
	advice := "to roll back to a skipped release, use flotilla rollback with --to ID"
	if more := len(passed) - maxNamedSkips; more > 0 {
		advice = fmt.Sprintf("skipped %s, which flotilla releases lists; %s", admin.Pluralize(more, "more release", "more releases"), advice)
	}
	return append(warnings, advice), nil
}

// explainTakenBack names an image of a release from which its tag was taken back, or returns "".
func (r *reader) explainTakenBack(series *recall.Series, release recall.Release) (string, error) {
	moves := series.ListTakenBack(release, series.GetCurrent())
	if len(moves) == 0 {
		return "", nil
	}
	image := api.ImageID{Repository: moves[0].Repo, Digest: moves[0].To}
	versions, err := offer.ReadVersionTags(r.view, []api.ImageID{image})
	text := fmt.Sprintf("%s was rolled back from %s", moves[0].Tag, cmp.Or(versions[image], admin.ShortDigest(image.Digest)))
	if len(moves) > 1 {
		text += ", with " + admin.Pluralize(len(moves)-1, "more tag", "more tags")
	}
	return text, err
}

// warnOfNewerTags names the tags that were created after the target of a plan.
func warnOfNewerTags(newer []recall.Tag) []string {
	if len(newer) == 0 {
		return nil
	}
	return []string{"not rolled back, because that release does not include them: " + health.AbbreviateNames(listNames(newer))}
}

// groupPattern selects the tags of a group.
type groupPattern struct{ repo, tag string }

// deletedTag is a former member of a group that can still be undeleted.
type deletedTag struct {
	recall.Tag
	created time.Time // zero for a tag that has never moved, because each batch renews its only time
	deleted time.Time
}

// readDeletedTags returns the tags that readMatchingTags would also return if they were undeleted.
func (r *reader) readDeletedTags(pattern groupPattern) (all []deletedTag, _ error) {
	pattern.tag = cmp.Or(pattern.tag, "*")
	selector, err := oci.NewSelector([]string{pattern.repo}, []string{pattern.tag})
	if err != nil {
		return nil, oci.ErrNameInvalid.Because("%v", err)
	}
	err = r.view.EachRepositoryIn(metadata.NewScope(pattern.repo), func(repo string) error {
		if !selector.SelectsRepository(oci.Components(repo)) || !r.viewer.MayList(repo) {
			return nil
		}
		tags, err := r.view.DeletedTags(repo)
		if err != nil || len(tags) == 0 {
			return err
		}
		moved, err := r.view.MovedOrDeletedTags(repo)
		for _, tag := range tags {
			moves := moved[tag.Name]
			isVersion := len(moves) == 0 && strings.Contains(pattern.tag, "*")
			if isVersion || !selector.MatchesTag(tag.Name) || oci.AttachedTo(tag.Name) != "" {
				continue
			}
			found := deletedTag{Tag: recall.Tag{Repo: repo, Name: tag.Name}, deleted: tag.Deleted}
			if len(moves) > 0 {
				found.created = moves[0].Time
			}
			all = append(all, found)
		}
		return err
	})
	return all, err
}

// listDeletedNames returns the sorted deleted tags of patterns that may have existed at some time from first to last.
func (r *reader) listDeletedNames(series *recall.Series, patterns []groupPattern, first, last time.Time) (names []string, _ error) {
	for _, pattern := range patterns {
		tags, err := r.readDeletedTags(pattern)
		if err != nil {
			return nil, err
		}
		for _, tag := range tags {
			if !tag.created.After(last) && tag.deleted.After(first) && !slices.Contains(series.Slots, tag.Tag) {
				names = append(names, tag.String())
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// warnOfDeletedTags names the tags that may have existed while target was current, and that no plan can move because they are
// deleted. It looks in patterns, and in the --together pins of series.
func (r *reader) warnOfDeletedTags(series *recall.Series, target recall.Release, patterns ...groupPattern) ([]string, error) {
	if target.Index == series.GetCurrent().Index {
		return nil, nil
	}
	for _, p := range r.pins {
		pin := p.ToRecallPin()
		isSelected := func(tag recall.Tag) bool {
			return pin.SelectsRepository(oci.Components(tag.Repo)) && pin.MatchesTag(tag)
		}
		pattern := groupPattern{p.Repo, p.Tag}
		if p.Together && !p.NamesImages() && !slices.Contains(patterns, pattern) && slices.ContainsFunc(series.Slots, isSelected) {
			patterns = append(patterns, pattern)
		}
	}
	lastMoment := series.Releases[target.Index+1].Time.Add(-time.Nanosecond)
	names, err := r.listDeletedNames(series, patterns, target.Time, lastMoment)
	if len(names) == 0 {
		return nil, err
	}
	const text = "not restored, because they were deleted since that release: %s; run flotilla undelete %s, and then flotilla rollback with --to %s"
	return []string{fmt.Sprintf(text, health.AbbreviateNames(names), names[0], target.ID)}, nil
}

// warnOfUnlistedTags names the deleted tags that the releases of groups no longer show.
func (r *reader) warnOfUnlistedTags(groups []group) (warnings []string, _ error) {
	for _, g := range groups {
		if g.Kind != admin.ReleasesOfTags {
			continue
		}
		names, err := r.listDeletedNames(g.Series, []groupPattern{{g.Repository, g.Tag}}, time.Time{}, g.GetCurrent().Time)
		if err != nil {
			return nil, err
		}
		if len(names) > 0 {
			const text = "the releases of %s are shown without these deleted tags, which flotilla undelete restores: %s"
			warnings = append(warnings, fmt.Sprintf(text, g.Name(), health.AbbreviateNames(names)))
		}
	}
	return warnings, nil
}

// warnOfRecallOmissions returns the warnings about what the moves of a recall pass over. Its own plan names the releases
// that are newer than its target.
func (r *reader) warnOfRecallOmissions(moves []recall.Move) (warnings []string, _ error) {
	isDone := map[*recall.Series]bool{}
	for _, move := range moves {
		g, err := r.readGroupOf(move.Tag)
		if err != nil {
			return nil, err
		}
		if g.moves[move.Tag] == nil || isDone[g.getSeries()] {
			continue
		}
		isDone[g.getSeries()] = true
		before := g.rewindRecall(moves)
		series := before.getSeries()
		target := before.findRelease(moves, getTarget)
		if target.ID == "" {
			continue
		}
		older := slices.DeleteFunc(series.ListPassed(target), func(passed recall.Release) bool { return passed.Index > target.Index })
		passed, passedErr := r.describePassed(series, older)
		deleted, err := r.warnOfDeletedTags(series, target)
		if err := cmp.Or(passedErr, err); err != nil {
			return nil, err
		}
		_, newer := series.ListMovesTo(target)
		newer = slices.DeleteFunc(newer, func(tag recall.Tag) bool { return len(g.moves[tag]) > 1 }) // the plan names those
		warnings = slices.Concat(warnings, passed, warnOfNewerTags(newer), deleted)
	}
	return warnings, nil
}

// rewindRecall returns the group without those of moves that have been made, so that a recall warns like its preview.
func (g tagGroup) rewindRecall(moves []recall.Move) tagGroup {
	g.moves = maps.Clone(g.moves)
	for _, move := range moves {
		if own := g.moves[move.Tag]; len(own) > 1 && own[len(own)-1].Digest == move.To {
			g.moves[move.Tag] = own[:len(own)-1]
		}
	}
	g.getSeries = sync.OnceValue(g.moves.listReleases)
	return g
}
