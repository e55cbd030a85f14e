package retention

import (
	"context"
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// removal deletes tags that one rule has made due in one repository.
type removal struct {
	metadata.Deletion
	rule *rule
}

// removalBatch lets the removals of several repositories share log entries, so that a pass does not pay a commit for each
// repository. A conflict in one repository does not hold back the others.
type removalBatch struct {
	service *Service
	mark    metadata.SettingsMark

	repos      [][]removal // the pending removals of each repository, in their order; none is empty
	tags, kept int         // sums over the pending removals
	conflict   error       // of the last repository that was passed over
}

// add takes the removals of one repository. It commits the pending ones first if all would not fit into one entry.
func (b *removalBatch) add(ctx context.Context, removals []removal) error {
	if len(removals) == 0 {
		return nil
	}
	var tags, kept int
	for _, r := range removals {
		tags += len(r.Tags)
		kept += len(r.Kept)
	}
	if b.tags+tags > deletion.BatchSize || b.kept+kept > metadata.MaxDeletedAtOnce {
		if err := b.flush(ctx); err != nil {
			return err
		}
	}

	b.repos = append(b.repos, removals)
	b.tags += tags
	b.kept += kept
	return nil
}

// flush commits the pending removals. It returns ErrConflict only if the settings have changed, which ends the pass.
func (b *removalBatch) flush(ctx context.Context) error {
	repos := b.repos
	b.repos = nil
	b.tags = 0
	b.kept = 0
	return b.commit(ctx, repos)
}

// commit writes entries until no removal is left. An entry takes only one removal for each repository.
func (b *removalBatch) commit(ctx context.Context, repos [][]removal) error {
	s := b.service
	for len(repos) > 0 {
		var deletions []metadata.Deletion
		for _, removals := range repos {
			deletions = append(deletions, removals[0].Deletion)
		}
		_, err := s.cfg.Catalog.DeleteAll(ctx, b.mark, deletions...)
		if errors.Is(err, oci.ErrConflict) {
			return b.isolateConflict(ctx, repos, err)
		}
		if err != nil {
			return err
		}

		for i, removals := range repos {
			r := removals[0]
			s.removed.Add(uint64(len(r.Tags)))
			s.cfg.Log.Info("retention removed tags", "repository", r.Repo, "rule", r.rule.number, "tags", len(r.Tags))
			repos[i] = removals[1:]
		}
		repos = slices.DeleteFunc(repos, func(removals []removal) bool { return len(removals) == 0 })
	}
	return nil
}

// isolateConflict commits each half of repos on its own, because a refusal does not say which repository has changed.
func (b *removalBatch) isolateConflict(ctx context.Context, repos [][]removal, conflict error) error {
	if latest, err := b.service.cfg.Catalog.MarkSettings(ctx); err != nil || latest != b.mark {
		return conflict
	}
	if len(repos) == 1 {
		b.conflict = conflict
		return nil
	}

	half := len(repos) / 2
	if err := b.commit(ctx, repos[:half]); err != nil {
		return err
	}
	return b.commit(ctx, repos[half:])
}
