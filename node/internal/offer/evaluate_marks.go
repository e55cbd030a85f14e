package offer

import (
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// markRecalls raises the marks of the blocked entries for which p offers an earlier release. From its list alone, a site
// cannot tell that release from a later one.
func (p *Result) markRecalls(view *metadata.TagView) error {
	var blocked []*sitelist.Image
	for _, repo := range p.Repos {
		for i := range repo.Images {
			if repo.Images[i].IsBlocked() {
				blocked = append(blocked, &repo.Images[i])
			}
		}
	}
	if len(blocked) == 0 {
		return nil
	}
	recalls, err := p.listRecallMoves(view)
	if err != nil {
		return err
	}
	hasFallback := slices.ContainsFunc(p.Repos, func(repo Repository) bool { return len(repo.Fallback) > 0 })
	for _, image := range blocked {
		switch isRetired, err := isRetiredBy(view, *image, recalls); {
		case err != nil:
			return err
		case isRetired:
			*image = image.WithMark(sitelist.MarkRetired)
		case hasFallback:
			*image = image.WithMark(sitelist.MarkReplaced)
		}
	}
	return nil
}

// listRecallMoves returns the moves with which blocks have taken the tags of a --together pin back.
func (p *Result) listRecallMoves(view *metadata.TagView) (recalls []recall.Return, _ error) {
	if !p.Together {
		return nil, nil
	}
	for _, repo := range p.Repos {
		for _, image := range slices.Concat(repo.Images, repo.Fallback) {
			moves, err := view.RecentTagMoves(image.Repo, image.Tag)
			if err != nil {
				return nil, err
			}
			recalls = append(recalls, recall.ListReturns(image.Tag, image.Digest, moves)...)
		}
	}
	return recalls, nil
}

// isRetiredBy reports whether one of recalls has left the entry's tag in place, although its cause is a part of the
// entry's image, or it has taken a tag of the same name to a release from before this one.
func isRetiredBy(view *metadata.TagView, image sitelist.Image, recalls []recall.Return) (bool, error) {
	moves, err := view.RecentTagMoves(image.Repo, image.Tag)
	if err != nil {
		return false, err
	}
	var blocks []admin.Block
	for _, r := range recalls {
		if r.PrecedesNewTag(image.Tag, moves) {
			return true, nil
		}
		if !slices.ContainsFunc(moves, func(move metadata.TagMove) bool { return move.Recalled == r.Recalled }) {
			blocks = append(blocks, admin.Block{Block: sitelist.Block{Digest: r.Recalled}})
		}
	}
	recalled, err := block.NewSet(blocks...).FindImages(view)
	return recalled.Has(image.Repo, image.Digest), err
}
