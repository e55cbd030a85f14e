package fleet

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// markRecalls raises the marks of the blocked entries for which p offers an earlier release. From its list alone, a site
// cannot tell that release from a later one.
func (p *pinResult) markRecalls(view *metadata.TagView) error {
	var blocked []*sitelist.Image
	for _, repo := range p.repos {
		for i := range repo.images {
			if repo.images[i].IsBlocked() {
				blocked = append(blocked, &repo.images[i])
			}
		}
	}
	if len(blocked) == 0 {
		return nil
	}
	causes, err := p.listRecallCauses(view)
	if err != nil {
		return err
	}
	hasFallback := slices.ContainsFunc(p.repos, func(repo repoImages) bool { return len(repo.fallback) > 0 })
	for _, image := range blocked {
		switch isRetired, err := isRetiredBy(view, *image, causes); {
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

// listRecallCauses returns the manifests whose blocks have moved the tags of a --together pin to where they are.
func (p *pinResult) listRecallCauses(view *metadata.TagView) (map[digest.Digest]bool, error) {
	causes := map[digest.Digest]bool{}
	if !p.Together {
		return causes, nil
	}
	for _, repo := range p.repos {
		for _, image := range repo.images {
			moves, err := view.RecentTagMoves(image.Repo, image.Tag)
			if err != nil {
				return nil, err
			}
			for i := len(moves) - 1; i >= 0 && moves[i].Recalled != ""; i-- {
				causes[moves[i].Recalled] = true
			}
		}
	}
	return causes, nil
}

// isRetiredBy reports whether one of causes is a part of the entry's image, and its recall has left the tag in place.
func isRetiredBy(view *metadata.TagView, image sitelist.Image, causes map[digest.Digest]bool) (bool, error) {
	moves, err := view.RecentTagMoves(image.Repo, image.Tag)
	if err != nil {
		return false, err
	}
	var blocks []admin.Block
	for cause := range causes {
		if !slices.ContainsFunc(moves, func(move metadata.TagMove) bool { return move.Recalled == cause }) {
			blocks = append(blocks, admin.Block{Block: sitelist.Block{Digest: cause}})
		}
	}
	recalled, err := block.NewSet(blocks...).FindImages(view)
	return recalled.Has(image.Repo, image.Digest), err
}
