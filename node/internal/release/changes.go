package release

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// buildChanges returns a row for each of moves, which take tags of one group from the release from to the release to. A
// release without an ID is not known. The rows lack their sites, and what addChangeFacts adds.
func buildChanges(moves []recall.Move, from, to recall.Release) (changes []admin.ReleaseChange) {
	for _, move := range moves {
		change := admin.ReleaseChange{Repository: move.Repo, Tag: move.Name, From: move.From, To: move.To, Released: to.Time}
		if from.ID != "" && to.ID != "" {
			change.ReleasesBack = from.Rank - to.Rank
		}
		changes = append(changes, change)
	}
	return changes
}

// locateMoves is buildChanges for moves of any groups. It looks for the releases that had their images, beside the current
// ones of the other tags.
func (r *reader) locateMoves(moves []recall.Move) (changes []admin.ReleaseChange, _ error) {
	type ends struct{ from, to recall.Release }
	located := map[*recall.Series]ends{}
	for _, move := range moves {
		var found ends
		if move.From != "" && move.To != "" {
			g, err := r.readGroupOf(move.Tag)
			if err != nil {
				return nil, err
			}
			if g.moves[move.Tag] != nil {
				series := g.getSeries()
				if _, isLocated := located[series]; !isLocated {
					from := g.findRelease(moves, func(m recall.Move) digest.Digest { return m.From })
					to := g.findRelease(moves, getTarget)
					located[series] = ends{from, to}
				}
				found = located[series]
			}
		}
		changes = append(changes, buildChanges([]recall.Move{move}, found.from, found.to)...)
	}
	return changes, nil
}

func getTarget(m recall.Move) digest.Digest { return m.To }

// findRelease returns the release with one end of each of moves and the current images of the other tags, or the zero value.
func (g tagGroup) findRelease(moves []recall.Move, getEnd func(recall.Move) digest.Digest) recall.Release {
	images := map[recall.Tag]digest.Digest{}
	for tag, own := range g.moves {
		images[tag] = own[len(own)-1].Digest
	}
	for _, move := range moves {
		if g.moves[move.Tag] != nil {
			images[move.Tag] = getEnd(move)
		}
	}
	release, _ := g.getSeries().FindImages(images)
	return release
}

// addChangeFacts fills in the version tags of changes, and the states of their targets.
func (s *Service) addChangeFacts(ctx context.Context, changes []admin.ReleaseChange) error {
	var sources, targets []api.ImageID
	for _, c := range changes {
		sources = append(sources, api.ImageID{Repository: c.Repository, Digest: c.From})
		targets = append(targets, api.ImageID{Repository: c.Repository, Digest: c.To})
	}
	facts, err := s.readImageFacts(ctx, slices.Concat(sources, targets), targets)
	for i := range changes {
		c := &changes[i]
		c.FromVersion = cmp.Or(c.FromVersion, facts.findVersion(c.Repository, c.Tag, c.From))
		c.ToVersion = cmp.Or(c.ToVersion, facts.findVersion(c.Repository, c.Tag, c.To))
		c.ToState = facts.states[api.ImageID{Repository: c.Repository, Digest: c.To}]
	}
	return err
}

// countFollowers adds to each change of a tag at the centre the sites whose list has that tag. waits reports whether a
// class follows only after a resume.
func countFollowers(changes []admin.ReleaseChange, classes []*fleet.SiteClass, viewer api.ReleaseViewer, waits func(*fleet.SiteClass) bool) {
	for _, class := range classes {
		isWaiting := waits(class)
		for i := range changes {
			c := &changes[i]
			switch {
			case !isFollowedBy(class, *c):
			case isWaiting:
				addSites(&c.Paused, class, viewer)
			default:
				addSites(&c.Sites, class, viewer)
			}
		}
	}
}

// isFollowedBy reports whether the list of a class has the tag of c, or else the version or digest that c replaces.
func isFollowedBy(class *fleet.SiteClass, c admin.ReleaseChange) bool {
	tag := cmp.Or(c.Tag, c.FromVersion)
	if tag == "" && c.From == "" {
		return class.HasRepository(c.Repository)
	} else if tag == "" {
		tag = sitelist.DigestTag(c.From)
	}
	_, isListed := class.FindListed(sitelist.Name{Repo: c.Repository, Tag: tag})
	return isListed
}

func awaitsResume(class *fleet.SiteClass) bool { return class.IsPaused || class.IsHeld }

// siteMoves are the moves that the sites of a class make.
type siteMoves struct {
	class *fleet.SiteClass
	moves []recall.Move
}

// mergeSiteMoves returns one row for each distinct move, with the sites that make it, sorted by tag.
func (r *reader) mergeSiteMoves(all []siteMoves) (merged []admin.ReleaseChange, _ error) {
	type rowKey struct {
		move         recall.Move
		releasesBack int
	}
	rowOf := map[rowKey]int{}
	for _, one := range all {
		changes, err := r.locateMoves(one.moves)
		if err != nil {
			return nil, err
		}
		for i, change := range changes {
			key := rowKey{one.moves[i], change.ReleasesBack}
			if _, isKnown := rowOf[key]; !isKnown {
				rowOf[key] = len(merged)
				merged = append(merged, change)
			}
			addSites(&merged[rowOf[key]].Sites, one.class, r.viewer)
		}
	}
	sortChanges(merged)
	return merged, nil
}

func sortChanges(changes []admin.ReleaseChange) {
	slices.SortStableFunc(changes, func(a, b admin.ReleaseChange) int {
		return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag))
	})
}
