package block

import (
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// UnknownRuns says which images the mesh's own machines may run although no report names them.
type UnknownRuns struct {
	// IsPartial says that a machine is silent, or repeats an old list. It may run any image.
	IsPartial bool
	// ImportedRepos has the repositories of which a machine runs an imported image. That may be any of their images.
	ImportedRepos map[string]bool
}

// markUnknownRuns notes in each of blocks whether its image may run unnoticed.
func (s *Service) markUnknownRuns(blocks []admin.Block, unknown UnknownRuns) {
	repos := make([][]string, len(blocks))
	if len(unknown.ImportedRepos) > 0 {
		followed := slices.Collect(maps.Keys(s.cfg.ListFollowedRepos()))
		err := s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
			tagged, err := mapTaggedImages(view, followed)
			for i := 0; i < len(blocks) && err == nil; i++ {
				repos[i], err = findRepositories(view, blocks[i], tagged)

				// A site that has never had the image cannot tell which of its repositories the block is for.
				if len(repos[i]) == 0 {
					repos[i] = followed
				}
			}
			return err
		})
		unknown.IsPartial = unknown.IsPartial || err != nil
	}

	isImported := func(repo string) bool { return unknown.ImportedRepos[repo] }
	for i := range blocks {
		blocks[i].RunningAt.UnknownHere = unknown.IsPartial || slices.ContainsFunc(repos[i], isImported)
	}
}

// findRepositories returns the repositories that are known to have, or to have had, the image of b. The blocks of a centre
// name none. tagged is from mapTaggedImages.
func findRepositories(view *metadata.TagView, b admin.Block, tagged map[digest.Digest][]string) (repos []string, _ error) {
	if b.Repository != "" {
		repos = append(repos, b.Repository)
	}
	for _, d := range b.Digests() {
		stored, err := view.RepositoriesOf(d)
		if err != nil {
			return nil, err
		}
		repos = slices.Concat(repos, stored, tagged[d])
	}

	if len(repos) == 0 {
		return b.OnlyIn, nil
	}
	return repos, nil
}

// mapTaggedImages returns, by digest, those of repos whose tags are known to have named an image earlier. A site deletes a
// blocked image some time after it has left the list, and the block stays.
func mapTaggedImages(view *metadata.TagView, repos []string) (map[digest.Digest][]string, error) {
	tagged := map[digest.Digest][]string{}
	for _, repo := range repos {
		byTag, err := view.MovedOrDeletedTags(repo)
		if err != nil {
			return nil, err
		}
		for _, moves := range byTag {
			for _, move := range moves {
				tagged[move.Digest] = append(tagged[move.Digest], repo)
			}
		}

		// A version tag has no moves.
		former, err := view.FormerTags(repo)
		if err != nil {
			return nil, err
		}
		for _, tag := range former {
			tagged[tag.Digest] = append(tagged[tag.Digest], repo)
		}
	}
	return tagged, nil
}
