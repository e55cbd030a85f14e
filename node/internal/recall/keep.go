package recall

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// ListPreviousImages returns the images of repo to which its tags would return if any one current image were blocked,
// each with these tags. isUsable reports whether an image is stored and not blocked.
func (p *Planner) ListPreviousImages(
	repo string, isUsable func(repo string, d digest.Digest) (bool, error),
) (map[digest.Digest][]string, error) {
	related := p.tagsByRepo[repo]
	for known := 0; known < len(related); {
		known = len(related)
		related = p.addGroupsOf(nil, related...)
	}
	previous := map[digest.Digest][]string{}
	for _, tag := range related {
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

// assumeBlocked returns checks that accept each usable image but bad.
func assumeBlocked(bad digest.Digest, isUsable func(repo string, d digest.Digest) (bool, error)) Checks {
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
