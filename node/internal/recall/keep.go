package recall

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

type imageFilter = func(repo string, d digest.Digest) (bool, error)

// ListPreviousImages returns the images of repo that are in the last depth earlier good releases of some tag, each with the
// tags that named it. isUsable reports whether an image is stored and not blocked.
func (p *Planner) ListPreviousImages(repo string, depth int, isUsable imageFilter) (map[digest.Digest][]string, error) {
	kept := keptImages{repo: repo, tags: map[digest.Digest][]string{}}
	isUsable = cacheAnswers(isUsable)
	own := slices.DeleteFunc(slices.Clone(p.tagsByRepo[repo]), func(tag Tag) bool { return oci.AttachedTo(tag.Name) != "" })
	if err := p.keepNextRecalls(kept, p.ListRelated(own...), isUsable); err != nil || depth <= 1 {
		return kept.tags, err
	}
	for _, members := range p.listReturningSets(own) {
		if err := p.keepReleases(kept, members, depth, isUsable); err != nil {
			return nil, err
		}
	}
	return kept.tags, nil
}

// keptImages collects the images of one repository, and ignores those of others.
type keptImages struct {
	repo string
	tags map[digest.Digest][]string
}

func (k keptImages) add(tag Tag, d digest.Digest) {
	if tag.Repo == k.repo && !slices.Contains(k.tags[d], tag.Name) {
		k.tags[d] = append(k.tags[d], tag.Name)
	}
}

// keepNextRecalls keeps the images to which tags would return if any one current image were blocked.
func (p *Planner) keepNextRecalls(kept keptImages, tags []Tag, isUsable imageFilter) error {
	for _, tag := range tags {
		plan, err := p.PlanRollback(tag, assumeBlocked(p.GetCurrent(tag), isUsable))
		if err != nil {
			return err
		}
		if plan.Alone != "" {
			kept.add(tag, plan.Alone)
		}
		for _, move := range plan.Moves {
			kept.add(move.Tag, move.To)
		}
	}
	return nil
}

// listReturningSets returns the sets in which tags may return: each alone, with one of its groups, or with all related tags.
func (p *Planner) listReturningSets(tags []Tag) (sets [][]Tag) {
	for _, group := range p.groups {
		if slices.ContainsFunc(tags, func(tag Tag) bool { return slices.Contains(group, tag) }) {
			sets = append(sets, slices.SortedFunc(slices.Values(group), compareTags), p.ListRelated(group...))
		}
	}
	for _, tag := range tags {
		sets = append(sets, []Tag{tag})
	}
	slices.SortFunc(sets, func(a, b []Tag) int { return slices.CompareFunc(a, b, compareTags) })
	return slices.CompactFunc(sets, slices.Equal)
}

// keepReleases keeps, for each of members, the newest good release with each of its last depth earlier images. It undoes
// the transactions one by one, so its cost is linear in the moves, whatever the depth.
func (p *Planner) keepReleases(kept keptImages, members []Tag, depth int, isUsable imageFilter) error {
	transactions := p.listTransactions(members)
	ends := p.listEarlierReleases(members).ends
	state := newGroupState(p, isUsable)
	for _, tag := range members {
		if err := state.setMove(tag, len(p.moves[tag])-1); err != nil {
			return err
		}
	}
	for _, t := range slices.Backward(transactions) {
		_, isRelease := slices.BinarySearch(ends, t.step)
		if isRelease && len(state.isBad) == 0 && state.countRelease(depth) {
			for tag, d := range state.unkept {
				kept.add(tag, d)
			}
			clear(state.unkept)
		}
		for _, tag := range t.tags {
			if err := state.setMove(tag, p.findMoveAt(tag, t.step)-1); err != nil {
				return err
			}
		}
	}
	return nil
}

// groupState holds the images of a group's tags at an earlier step, where they differ from the current ones.
type groupState struct {
	planner  *Planner
	isUsable imageFilter

	isBad     map[Tag]bool            // the tags that cannot return to their image of that step
	uncounted map[Tag]digest.Digest   // the images that have changed since the last good release
	unkept    map[Tag]digest.Digest   // the images that have changed since the last kept release
	counted   map[Tag][]digest.Digest // the earlier images for which a release is kept
}

func newGroupState(p *Planner, isUsable imageFilter) *groupState {
	return &groupState{
		planner: p, isUsable: isUsable, isBad: map[Tag]bool{},
		uncounted: map[Tag]digest.Digest{}, unkept: map[Tag]digest.Digest{}, counted: map[Tag][]digest.Digest{},
	}
}

// setMove gives a tag the image of its move i. An i of -1 stands for the time before its first recorded move.
func (s *groupState) setMove(tag Tag, i int) error {
	delete(s.isBad, tag)
	delete(s.uncounted, tag)
	delete(s.unkept, tag)
	moves := s.planner.moves[tag]
	if i < 0 {
		if !moves[0].IsCreation {
			s.isBad[tag] = true
		}
		return nil
	}
	isEarlier := moves[i].Digest != s.planner.GetCurrent(tag)
	if isEarlier {
		s.uncounted[tag] = moves[i].Digest
		s.unkept[tag] = moves[i].Digest
	}
	isUsable, err := s.isUsable(tag.Repo, moves[i].Digest)
	if !isUsable || isTakenBack(moves[i], s.planner.GetCurrent(tag)) {
		s.isBad[tag] = true
	}
	return err
}

// countRelease counts the state as a good release, and reports whether it is among the last depth of any tag.
func (s *groupState) countRelease(depth int) (isNeeded bool) {
	for tag, d := range s.uncounted {
		if len(s.counted[tag]) < depth && !slices.Contains(s.counted[tag], d) {
			s.counted[tag] = append(s.counted[tag], d)
			isNeeded = true
		}
	}
	clear(s.uncounted)
	return isNeeded
}

// cacheAnswers returns a filter that asks about each image once, although the plans of all tags of a group do.
func cacheAnswers(filter imageFilter) imageFilter {
	type image struct {
		repo   string
		digest digest.Digest
	}
	answers := map[image]bool{}
	return func(repo string, d digest.Digest) (answer bool, err error) {
		answer, isKnown := answers[image{repo, d}]
		if !isKnown {
			answer, err = filter(repo, d)
			answers[image{repo, d}] = answer
		}
		return answer, err
	}
}

// assumeBlocked returns checks that accept each usable image but bad.
func assumeBlocked(bad digest.Digest, isUsable imageFilter) Checks {
	isBad := func(tag Tag, d digest.Digest) (bool, error) {
		usable, err := isUsable(tag.Repo, d)
		return !usable || d == bad, err
	}
	return Checks{MustLeave: isBad, FindObstacle: func(tag Tag, d digest.Digest) (string, error) {
		if isRefused, err := isBad(tag, d); err != nil || !isRefused {
			return "", err
		}
		return "it is blocked or deleted", nil
	}}
}

// ChooseMirroredImage returns the image for a mirrored tag with these moves, whose upstream names atUpstream. A tag that a
// recall has taken from that image keeps its current one, until the blocks of that recall and of all later ones are lifted.
func ChooseMirroredImage(moves []metadata.TagMove, atUpstream digest.Digest, isBlocked func(digest.Digest) bool) digest.Digest {
	causes := ListLatestCauses(moves)
	for i := range causes {
		left := moves[len(moves)-2-i].Digest
		if left == atUpstream && slices.ContainsFunc(causes[:i+1], isBlocked) {
			return moves[len(moves)-1].Digest
		}
	}
	return atUpstream
}

// ListLatestCauses returns the blocked manifests whose recalls have moved a tag since its last release, newest first.
func ListLatestCauses(moves []metadata.TagMove) (causes []digest.Digest) {
	for i := len(moves) - 1; i > 0 && moves[i].Recalled != ""; i-- {
		causes = append(causes, moves[i].Recalled)
	}
	return causes
}
