package retention

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// Measuring earlier releases reads the whole repository, and each push that a quota refuses asks for them. So a result
// serves until the repository's space or a setting changes, but at most for earlierReleasesTTL, since tags may move too.
const (
	earlierReleasesTTL    = 5 * time.Second
	maxCachedRepositories = 1024
)

// repositoryState is the key under which a measurement is cached.
type repositoryState struct {
	repo     string
	space    metadata.Space
	revision uint64 // of the settings
	period   int64  // the time, in units of earlierReleasesTTL
}

// MeasureEarlierReleases returns what pins keep in repo for rollbacks. space is the current space of repo.
func (s *Service) MeasureEarlierReleases(ctx context.Context, repo string, space metadata.Space) (kept admin.EarlierReleases, _ error) {
	key := repositoryState{repo, space, s.cfg.Settings.Version(), time.Now().UnixNano() / int64(earlierReleasesTTL)}
	current, err := s.currentSnapshot()
	if err != nil {
		return kept, err
	}
	name := oci.Components(repo)
	if !slices.ContainsFunc(current.protection.Pins, func(pin deletion.Pin) bool { return pin.SelectsRepository(name) }) {
		return kept, nil
	}
	if cached, isCached := s.earlierReleases.Get(key); isCached {
		return cached, nil
	}
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		j, err := current.newUntaggedJudge(view, repo)
		if err == nil {
			kept, err = j.keeper.MeasureEarlierReleases(ctx, j.criteria())
		}
		return err
	})
	if err == nil {
		s.earlierReleases.Add(key, kept)
	}
	return kept, err
}

// SumEarlierReleases is MeasureEarlierReleases for the repositories in scope that match accepts, or for all if it is nil.
func (s *Service) SumEarlierReleases(ctx context.Context, scope metadata.Scope, match func(repo string) bool) (sum admin.EarlierReleases, _ error) {
	var measureErr error
	err := s.cfg.Catalog.EachSpace(ctx, scope, match, func(repo string, space metadata.Space) {
		if measureErr == nil {
			var kept admin.EarlierReleases
			kept, measureErr = s.MeasureEarlierReleases(ctx, repo, space)
			sum.Add(kept)
		}
	})
	return sum, cmp.Or(err, measureErr)
}

// ExplainUntagged sets the field Retention of untagged images of repo, except in those that have gone meanwhile.
func (s *Service) ExplainUntagged(ctx context.Context, repo string, images []admin.UntaggedImage) error {
	p, err := s.loadPolicyForReads(ctx)
	if err != nil {
		return err
	}
	tagJudge, err := s.loadJudge(repo)
	if err != nil {
		return err
	}
	return s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		j, err := p.newUntaggedJudge(view, repo)
		if err != nil {
			return err
		}
		findLast := sync.OnceValues(j.findLastImages)
		for i := range images {
			e, err := j.explainImage(images[i].Digest, tagJudge, findLast, s.cfg.Now())
			if errors.Is(err, oci.ErrManifestUnknown) {
				continue
			}
			if err := cmp.Or(err, context.Cause(ctx)); err != nil {
				return err
			}
			images[i].Retention = &e
		}
		return nil
	})
}
