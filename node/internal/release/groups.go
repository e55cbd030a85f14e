package release

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// group is a set of tags, or a pin, with its releases.
type group struct {
	admin.ReleaseGroup
	offer.Releases
}

// tagMoves has the moves of the tags of a group.
type tagMoves map[recall.Tag][]metadata.TagMove

// listReleases returns the releases of the tags, of which there must be one. It leaves m as it is.
func (m tagMoves) listReleases() *recall.Series {
	copied := tagMoves{}
	for tag, moves := range m {
		copied[tag] = slices.Clone(moves)
	}
	return recall.NewHistory(copied).ListReleases()
}

// describeGroup returns the group of a pin without its releases.
func describeGroup(p offer.Pin) admin.ReleaseGroup {
	g := admin.ReleaseGroup{Kind: admin.ReleasesOfTags, Repository: p.Repo, Tag: p.Tag, List: p.List}
	if p.List != "" {
		g.Kind = admin.ReleasesOfList
	} else if p.Newest > 0 {
		g.Kind = admin.ReleasesOfNewest
	}
	return g
}

// readGroups returns the groups that q selects and that have a release. These are the groups of pins, or for a pattern that
// no pin has, its tags.
func (r *reader) readGroups(q admin.ReleaseQuery) (groups []group, _ error) {
	if q.Tag == "*" {
		q.Tag = ""
	}
	hasPin := false
	for _, p := range r.pins {
		isSelected := (q.Repository == "" || q.Repository == p.Repo) && (q.Tag == "" || q.Tag == p.Tag) && (q.List == "" || q.List == p.List)
		if !isSelected || (p.NamesImages() && p.List == "") { // a pin of one digest has no releases
			continue
		}
		hasPin = true
		g := group{ReleaseGroup: describeGroup(p)}
		i := slices.IndexFunc(groups, func(other group) bool { return g.List == "" && other.Kind == g.Kind && other.Name() == g.Name() })
		if i < 0 {
			if err := r.readReleases(&g, p); err != nil {
				return nil, err
			}
			i = len(groups)
			groups = append(groups, g)
		}
		if r.viewer.SeesSiteNames {
			groups[i].Sites = append(groups[i].Sites, p.Selector().String())
		}
	}
	if !hasPin && q.Repository != "" {
		g := group{ReleaseGroup: admin.ReleaseGroup{Kind: admin.ReleasesOfTags, Repository: q.Repository, Tag: q.Tag}}
		if err := r.readReleases(&g, offer.Pin{}); err != nil {
			return nil, err
		}
		groups = append(groups, g)
	}
	return slices.DeleteFunc(groups, func(g group) bool { return g.Series == nil }), nil
}

func (r *reader) readReleases(g *group, p offer.Pin) (err error) {
	if g.Kind != admin.ReleasesOfTags {
		g.Releases, err = p.ReadReleases(r.view, r.viewer.MayList)
		return err
	}
	moves, err := r.readMatchingTags(g.Repository, cmp.Or(g.Tag, "*"))
	if err != nil || len(moves) == 0 {
		return err
	}
	series := recall.NewHistory(moves).ListReleases()
	g.Series = series
	g.ListImages = func(release recall.Release) iter.Seq[admin.ReleaseImage] {
		return func(yield func(admin.ReleaseImage) bool) {
			for _, tag := range series.Slots {
				d, existed := series.FindImage(release, tag)
				if existed && !yield(admin.ReleaseImage{Repository: tag.Repo, Tag: tag.Name, Digest: d}) {
					return
				}
			}
		}
	}
	return nil
}

// readMatchingTags returns the tags that match both patterns. Among those of a tag pattern with *, the ones that have never
// moved are versions, and are left out.
func (r *reader) readMatchingTags(repoPattern, tagPattern string) (tagMoves, error) {
	selector, err := oci.NewSelector([]string{repoPattern}, []string{tagPattern})
	if err != nil {
		return nil, oci.ErrNameInvalid.Because("%v", err)
	}
	moves := tagMoves{}
	return moves, r.view.EachRepositoryIn(metadata.NewScope(repoPattern), func(repo string) error {
		switch {
		case !selector.SelectsRepository(oci.Components(repo)) || !r.viewer.MayList(repo):
			return nil
		case strings.Contains(tagPattern, "*"):
			return r.addMovedTags(moves, repo, func(tag recall.Tag) bool { return selector.MatchesTag(tag.Name) })
		}
		return r.addTag(moves, recall.Tag{Repo: repo, Name: tagPattern})
	})
}

func (r *reader) addTag(to tagMoves, tag recall.Tag) error {
	if to[tag] != nil {
		return nil
	}
	moves, err := offer.ReadMoves(r.view, tag.Repo, tag.Name)
	if len(moves) > 0 {
		to[tag] = moves
	}
	return err
}

func (r *reader) addMovedTags(to tagMoves, repo string, matches func(recall.Tag) bool) error {
	moved, err := r.view.MovedTags(repo)
	for name, moves := range moved {
		if tag := (recall.Tag{Repo: repo, Name: name}); matches(tag) && oci.AttachedTo(name) == "" {
			to[tag] = moves
		}
	}
	return err
}

// tagGroup is the tags that sites switch together.
type tagGroup struct {
	moves     tagMoves
	hasHidden bool // the viewer may not list some more
	// getSeries returns the releases of moves, which must not be empty.
	getSeries func() *recall.Series
}

// readGroupOf returns a tag with those that a --together pin switches with it: the tags of the same name, and all that have
// moved. The caller must not modify the result.
func (r *reader) readGroupOf(tag recall.Tag) (tagGroup, error) {
	var pins []recall.SitePin
	key := tag.Name
	for _, p := range r.pins {
		if pin := p.ToRecallPin(); p.Together && pin.SelectsRepository(oci.Components(tag.Repo)) && pin.MatchesTag(tag) {
			pins = append(pins, pin)
			key += " " + p.ID
		}
	}
	if len(pins) == 0 {
		key = tag.String()
	}
	g, isLoaded := r.byPins[key]
	if isLoaded {
		return g, nil
	}
	g.moves = tagMoves{}
	g.getSeries = sync.OnceValue(g.moves.listReleases)
	err := r.addTag(g.moves, tag)
	if len(pins) > 0 && err == nil {
		err = r.addTagsOfPins(g.moves, pins, tag.Name)
	}
	for member := range g.moves {
		if !r.viewer.MayList(member.Repo) {
			delete(g.moves, member)
			g.hasHidden = true
		}
	}
	r.byPins[key] = g
	return g, err
}

func (r *reader) addTagsOfPins(to tagMoves, pins []recall.SitePin, name string) error {
	isSelected := func(tag recall.Tag) bool { return len(recall.ListSites(pins, tag)) > 0 }
	return r.view.EachRepositoryIn(recall.NewScope(pins), func(repo string) error {
		components := oci.Components(repo)
		if !slices.ContainsFunc(pins, func(pin recall.SitePin) bool { return pin.SelectsRepository(components) }) {
			return nil
		}
		err := r.addMovedTags(to, repo, isSelected)
		if namesake := (recall.Tag{Repo: repo, Name: name}); err == nil && isSelected(namesake) {
			err = r.addTag(to, namesake)
		}
		return err
	})
}

// warnOfSplit returns a warning if sites switch one of moved together with a tag that is not among considered.
func (r *reader) warnOfSplit(moved, considered []recall.Tag) ([]string, error) {
	var staying []string
	hasHidden := false
	for _, tag := range moved {
		g, err := r.readGroupOf(tag)
		if err != nil {
			return nil, err
		}
		hasHidden = hasHidden || g.hasHidden
		for member := range g.moves {
			if !slices.Contains(considered, member) {
				staying = append(staying, member.String())
			}
		}
	}
	slices.Sort(staying)
	staying = slices.Compact(staying)
	if hasHidden {
		staying = append(staying, "tags that you may not list")
	}
	if len(staying) == 0 {
		return nil, nil
	}
	const text = "the same --together pin also has %s, which would not move, so sites may get a mix that nobody has released"
	return []string{fmt.Sprintf(text, health.AbbreviateNames(staying))}, nil
}

// WarnOfSplit implements api.Releases.
func (s *Service) WarnOfSplit(viewer api.ReleaseViewer, repo, tag string) (warnings []string, _ error) {
	moved := []recall.Tag{{Repo: repo, Name: tag}}
	err := s.read(viewer, func(r *reader) (err error) {
		if viewer.MayList(repo) {
			warnings, err = r.warnOfSplit(moved, moved)
		}
		return err
	})
	return warnings, err
}
