package recall

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

type imageFilter = func(repo string, d digest.Digest) (bool, error)

// ListPreviousImages returns the images of repo to which its tags would return if any one current image were blocked,
// each with these tags. isUsable reports whether an image is stored and not blocked.
func (p *Planner) ListPreviousImages(repo string, isUsable imageFilter) (map[digest.Digest][]string, error) {
	related := p.tagsByRepo[repo]
	for known := 0; known < len(related); {
		known = len(related)
		related = p.addGroupsOf(nil, related...)
	}
	previous := map[digest.Digest][]string{}
	isUsable = cacheAnswers(isUsable)
	for _, tag := range related {
		if oci.AttachedTo(tag.Name) != "" { // the tag of a signature never returns
			continue
		}
		plan, err := p.PlanRollback(tag, assumeBlocked(p.getCurrent(tag), isUsable))
		if err != nil {
			return nil, err
		}
		if plan.Alone != "" {
			plan.Moves = []Move{{Tag: tag, To: plan.Alone}}
		}
		for _, move := range plan.Moves {
			if move.Repo == repo && !slices.Contains(previous[move.To], move.Name) {
				previous[move.To] = append(previous[move.To], move.Name)
			}
		}
	}
	return previous, nil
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
		if isRefused, err := isBad(tag, d); !isRefused {
			return "", err
		}
		return "it is blocked or deleted", nil
	}}
}

// ChooseMirroredImage returns the image for a mirrored tag with these moves, whose upstream names atUpstream. A tag that a
// recall has taken from that image keeps its current one, until the recall's block is lifted.
func ChooseMirroredImage(moves []metadata.TagMove, atUpstream digest.Digest, isBlocked func(digest.Digest) bool) digest.Digest {
	for i := len(moves) - 1; i > 0 && moves[i].Recalled != ""; i-- {
		if moves[i-1].Digest == atUpstream && isBlocked(moves[i].Recalled) {
			return moves[len(moves)-1].Digest
		}
	}
	return atUpstream
}
