package mirror

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// maxListedKept limits SyncStatus.Kept.
const maxListedKept = 20

// maxParallelPrunes limits the tags of one repository that are being confirmed and deleted.
const maxParallelPrunes = 32

// pruneRemovedTags counts the sync's tags that the upstream no longer lists, and deletes those that may go.
func (r *syncCopier) pruneRemovedTags(ctx context.Context, c *repoCopier) error {
	prunes, ctx := errgroup.WithContext(ctx)
	prunes.SetLimit(maxParallelPrunes)
	err := r.forEachUnlistedTag(ctx, c, func(tag string) error { return r.startPrune(ctx, c, tag, prunes) })
	return cmp.Or(prunes.Wait(), err)
}

// forEachUnlistedTag calls visit for the sync's tags that the upstream does not list.
func (r *syncCopier) forEachUnlistedTag(ctx context.Context, c *repoCopier, visit func(tag string) error) error {
	for last, more := "", true; more && ctx.Err() == nil; {
		page, err := r.m.Catalog.Tags(ctx, c.repo, metadata.Page{Last: last, N: metadataPageSize})
		if errors.Is(err, oci.ErrNameUnknown) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, tag := range page.Items {
			last = tag
			if c.upstreamHasTag(tag) || !r.plan.CopiesTag(tag) {
				continue
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := visit(tag); err != nil {
				return err
			}
		}
		more = page.More && len(page.Items) > 0
	}
	return nil
}

// startPrune counts a tag that the upstream does not list. If the sync has Prune set and nothing keeps the tag, it starts
// its deletion in prunes.
//
// Lists can be incomplete, so a HEAD request must confirm the removal. An empty list is treated as an error of the
// registry, and deletes nothing.
func (r *syncCopier) startPrune(ctx context.Context, c *repoCopier, tag string, prunes *errgroup.Group) error {
	isAbsent := sync.OnceValue(func() bool { return errors.Is(r.headManifest(ctx, c.upstreamRepo, tag), oci.ErrManifestUnknown) })
	if c.hasNoTagList && !isAbsent() {
		return nil
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Removed++ })
	if !r.plan.Prune || len(c.upstreamTags) == 0 {
		return nil
	}
	// This check spares a kept tag the request. That of pruneTag sees a pin that was added during it.
	if isKept, err := r.keepIfProtected(c, tag); err != nil || isKept {
		return err
	}
	prunes.Go(func() error {
		if !isAbsent() {
			return nil
		}
		return r.pruneTag(ctx, c, tag)
	})
	return nil
}

// pruneTag deletes a tag that the upstream has removed, unless the latest settings keep it.
func (r *syncCopier) pruneTag(ctx context.Context, c *repoCopier, tag string) error {
	if err := r.catchUpAndStopIfChanged(ctx); err != nil {
		return err
	}
	if isKept, err := r.keepIfProtected(c, tag); err != nil || isKept {
		return err
	}

	// Each node asks again once it sees the tag go, and must not get its image then.
	r.client.confirmedTags.Remove(reference{c.repo, tag})

	// Under any other actor, a centre of any version takes the deletion for a withdrawal, which gets no grace at sites.
	if _, err := r.m.Catalog.DeleteTag(metadata.WithActor(ctx, metadata.RetentionActor), c.repo, tag); err != nil {
		return err
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) { s.Pruned++ })
	return nil
}

// keepIfProtected reports whether a tag must stay, and then adds its reason to the status.
func (r *syncCopier) keepIfProtected(c *repoCopier, tag string) (isKept bool, _ error) {
	found, err := c.findReasonToKeep(tag)
	if err != nil || found.Reason == "" {
		return false, err
	}
	r.run.UpdateStatus(func(s *admin.SyncStatus) {
		if len(s.Kept) < maxListedKept {
			s.Kept = append(s.Kept, admin.SyncFailure{Repo: c.repo, Tag: tag, Why: found.String()})
		}
	})
	return true, nil
}

// findReasonToKeep returns why a tag stays although the upstream has removed it, or the zero Finding.
func (c *repoCopier) findReasonToKeep(tag string) (deletion.Finding, error) {
	switch {
	case c.m.Protection != nil:
		found, err := c.m.Protection.FindTagReason(c.repo, tag, deletion.Synced)
		if err != nil || found.Reason != "" || !isAttachmentTag(tag) {
			return found, err
		}
		return c.m.Protection.FindAttachmentReason(c.repo, oci.AttachedTo(tag), deletion.Synced, c.upstreamHasTag)
	case c.m.Immutable(c.repo, tag):
		return deletion.Finding{Reason: deletion.Immutable}, nil
	}
	return deletion.Finding{}, nil
}
