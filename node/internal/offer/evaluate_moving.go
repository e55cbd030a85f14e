package offer

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// listMovingTags returns, in a fixed order, the tags that a --together list has named without a digest since version n.
func (p *Pin) listMovingTags(n int) (tags []recall.Tag) {
	if !p.Together {
		return nil
	}
	for _, repo := range slices.Sorted(maps.Keys(p.named)) {
		for _, line := range p.lines[repo] {
			if line.Digest == "" && line.Newest == 0 && line.Oldest >= n {
				tags = append(tags, recall.Tag{Repo: repo, Name: line.Tag})
			}
		}
	}
	return tags
}

// findVersionOfRecalledTags returns the version to whose images recalls have taken the moving tags, or 0. A list that was
// applied after a recall is a new release.
func (r *versionReader) findVersionOfRecalledTags() (n int, _ error) {
	for _, tag := range r.pin.listMovingTags(1) {
		moves, err := r.view.TagMoves(tag.Repo, tag.Name)
		if err != nil {
			return 0, err
		}
		if len(moves) == 0 {
			continue
		}
		if last := moves[len(moves)-1]; r.blocked.CoversAbsent(tag.Repo, last.Recalled) && !last.Time.Before(r.pin.applied[0]) {
			n = max(n, r.pin.applied.FindVersionBeside(moves))
		}
	}
	return n, nil
}

// findListReturn implements recall.SitePin.FindListReturn. blocks need not have the block of cause yet.
func (p *Pin) findListReturn(view *metadata.TagView, blocks block.Set, cause digest.Digest) (to recall.ListReturn, _ error) {
	added := admin.Block{Block: sitelist.Block{Digest: cause}}
	affected, addedErr := block.NewSet(added).FindImages(view)
	blocked, err := blocks.With(added).FindImages(view)
	if err := cmp.Or(addedErr, err); err != nil {
		return to, err
	}
	_, n, err := p.newVersionReader(view, blocked).findFallback("")
	if err != nil || n == 0 {
		return to, err
	}
	reader := p.newVersionReader(view, affected)
	for _, line := range slices.Concat(slices.Collect(maps.Values(p.lines))...) {
		if image, err := reader.findImage(line); err != nil || (image.isBlocked && line.Newest < n) {
			return recall.ListReturn{Tags: p.listMovingTags(n), End: p.applied.FindEnd(n)}, err
		}
	}
	return to, nil
}

// addMovedImages adds to kept the images that the moving tags have left since the versions with these numbers.
func (r *versionReader) addMovedImages(kept listVersion, numbers []int) error {
	for _, tag := range r.pin.listMovingTags(1) {
		moves, err := r.view.TagMoves(tag.Repo, tag.Name)
		if err != nil {
			return err
		}
		for _, n := range numbers {
			next := r.pin.applied.CountMovesUntil(n, moves)
			if next == 0 || next == len(moves) {
				continue
			}
			if d := moves[next-1].Digest; d != "" && !r.blocked.Has(tag.Repo, d) {
				kept[admin.ImageName{Repo: tag.Repo, Digest: d}] = d
			}
		}
	}
	return nil
}
