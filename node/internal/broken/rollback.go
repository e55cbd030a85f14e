package broken

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// FindRollbacks fills in the last complete image and the restriction of each tag, as if the manifests avoid were blocked.
func (s *Service) FindRollbacks(ctx context.Context, tags []admin.BrokenImage, avoid []digest.Digest) error {
	for i, t := range tags {
		tags[i].Restriction = s.rollbackRestriction(t.Repository, t.Tag)
	}
	stricter := *s
	stricter.IsBlocked = func(repo string, d digest.Digest) bool {
		return slices.Contains(avoid, d) || (s.IsBlocked != nil && s.IsBlocked(repo, d))
	}
	return stricter.findLastComplete(ctx, tags)
}

// RollBack implements api.BrokenImages. It checks both images again, because the operator may have
// confirmed a list that is minutes old. The log compares the tag when it applies the move.
func (s *Service) RollBack(ctx context.Context, r admin.Rollback) error {
	if err := s.checkRestriction(r); err != nil {
		return err
	}
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}
	checkedAt := s.Catalog.LogTime()
	from, to := &image{repo: r.Repository, digest: r.From}, &image{repo: r.Repository, digest: r.To}
	switch err := s.inspect(ctx, from, to); {
	case err != nil:
		return err
	case !from.isBlocked && !from.isBroken():
		return oci.ErrConflict.Because("the image %s is not broken any more, so tag %s was not moved", r.From, r.Tag)
	case !from.isBlocked && from.lost+from.unavailable == 0:
		return oci.ErrUnavailable.Because("a member that may hold the blobs of tag %s does not answer; try again", r.Tag)
	case !to.isComplete():
		return oci.ErrConflict.Because("the image %s is not complete, so tag %s was not moved to it", r.To, r.Tag)
	}
	stored, err := s.Catalog.ManifestHere(r.Repository, r.To)
	if err != nil {
		return err
	}
	parsed, _, err := s.newLoader(r.Repository)(ctx, r.To)
	if err != nil {
		return err
	}
	err = s.Catalog.PutManifest(ctx, metadata.Put{
		Repo: r.Repository, Tags: []string{r.Tag}, Manifest: parsed, Body: stored.Body, Placed: checkedAt, MovesFrom: r.From,
	})
	if errors.Is(err, oci.ErrConflict) {
		return oci.ErrConflict.Because("tag %s was pushed or deleted meanwhile, so it was not moved", r.Tag)
	}
	return err
}

// checkRestriction returns ErrDenied if the tag must not be moved back.
func (s *Service) checkRestriction(r admin.Rollback) error {
	switch s.rollbackRestriction(r.Repository, r.Tag) {
	case admin.RestrictionMirrored:
		return oci.ErrDenied.Because("%s is mirrored, so its upstream decides tag %s; pull the image to fetch it again", r.Repository, r.Tag)
	case admin.RestrictionImmutable:
		return oci.ErrDenied.Because("tag %s is immutable; push its image again", r.Tag)
	case admin.RestrictionSignature:
		return oci.ErrDenied.Because("tag %s holds signatures or attestations, and an earlier version may have withdrawn ones; sign the image again", r.Tag)
	}
	return nil
}
