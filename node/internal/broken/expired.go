package broken

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

const historyPageSize = 1000

// deleters tells whether the last deletion of a name was housekeeping's. One that has left the history counts as a person's.
type deleters struct {
	isImageExpired map[imageID]bool
	isTagWithdrawn map[recall.Tag]bool // a person has removed the tag alone
}

func (s *Service) loadDeleters() (deleters, error) {
	found := deleters{isImageExpired: map[imageID]bool{}, isTagWithdrawn: map[recall.Tag]bool{}}
	for after := uint64(0); ; {
		changes, _, err := s.Catalog.HistoryAfter(after, historyPageSize)
		if err != nil || len(changes) == 0 {
			return found, err
		}
		for _, change := range changes {
			after = change.Number
			isAutomatic := change.By == metadata.RetentionActor
			if change.Kind == metadata.ManifestDeleted {
				found.isImageExpired[imageID{change.Repository, change.Before}] = isAutomatic
			}
			for _, tag := range change.Tags {
				found.isTagWithdrawn[recall.Tag{Repo: change.Repository, Name: tag}] = change.Kind == metadata.TagRemoved && !isAutomatic
			}
		}
	}
}

// undeletion lists the tags and manifests that return with an expired image, for Service.CheckRequirements.
type undeletion struct {
	tags      []metadata.TagTarget
	manifests []oci.Manifest
	load      oci.ManifestLoader
	// awaitsBucket means that the lists are incomplete, because the bucket does not supply a manifest.
	awaitsBucket bool
}

// inspectExpired inspects a deleted image as it would be after its undeletion. The image is nil unless housekeeping has
// deleted it, and it can come back.
func (c *candidates) inspectExpired(ctx context.Context, id imageID) (_ *image, pending undeletion, _ error) {
	plan, err := c.planUndeletion(ctx, id)
	if err != nil || len(plan.Manifests) == 0 {
		return nil, pending, err
	}
	after := *c.service
	if after.Catalog, err = c.service.previewUndeletion(ctx, plan); err != nil {
		return nil, pending, err
	}
	i := &image{repo: id.repo, digest: id.digest}
	if err := after.inspect(ctx, i); err != nil || i.isBlocked() {
		return i, pending, err
	}
	if !i.isComplete() && !i.awaitsBucket() {
		i, err = c.refetchMirrored(ctx, id)
		return i, pending, err
	}
	pending.load = after.newLoader(id.repo)
	awaited, err := c.service.listAwaitedManifests(ctx, plan)
	if err != nil {
		return nil, pending, err
	}
	for _, d := range plan.Manifests {
		if slices.Contains(awaited, d) {
			pending.awaitsBucket = true
			continue
		}
		m, _, err := pending.load(ctx, d)
		if err != nil { // the undeletion would fail too
			return nil, pending, context.Cause(ctx)
		}
		pending.manifests = append(pending.manifests, m)
	}
	for _, tag := range plan.Tags {
		pending.tags = append(pending.tags, metadata.TagTarget{Repo: id.repo, Tag: tag.Name, Digest: tag.Digest})
	}
	c.undeletions[id] = plan
	return i, pending, nil
}

// listAwaitedManifests returns the manifests of plan that are stored as blobs, and that the bucket does not supply now.
func (s *Service) listAwaitedManifests(ctx context.Context, plan metadata.Undeletion) ([]digest.Digest, error) {
	if s.Bucket == nil || !slices.ContainsFunc(plan.Manifests, s.Bucket.Has) {
		return nil, nil
	}
	found, err := s.CheckBlobs(ctx, plan.Manifests)
	return slices.DeleteFunc(slices.Clone(plan.Manifests), func(d digest.Digest) bool { return !s.awaitsBucket(d, found[d]) }), err
}

// refetchMirrored caches an expired manifest again, as a pull by digest would, because a deletion holds no cached layers. It
// returns nil if no upstream supplies the manifest.
func (c *candidates) refetchMirrored(ctx context.Context, id imageID) (*image, error) {
	s := c.service
	if !s.IsMirrored(id.repo) || s.CheckMirrored(ctx, id.repo, id.digest) != nil || !s.catchUp(ctx) {
		return nil, context.Cause(ctx)
	}
	if _, err := s.Catalog.ManifestHere(id.repo, id.digest); err != nil {
		return nil, context.Cause(ctx)
	}
	delete(c.images, id)
	return c.inspect(ctx, id.repo, id.digest)
}

// planUndeletion returns what brings an image back with its platforms and signatures, and without its own tags. The plan is
// empty if it would undo what a person has deleted.
func (c *candidates) planUndeletion(ctx context.Context, id imageID) (none metadata.Undeletion, _ error) {
	isDeleted := false
	err := c.service.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		isDeleted, err = view.IsDeleted(id.repo, id.digest)
		return err
	})
	if err != nil || !isDeleted {
		return none, err
	}
	by, err := c.deleters()
	if err != nil || !by.isImageExpired[id] {
		return none, err
	}
	_, plan, err := c.service.PlanUndelete(ctx, admin.UndeleteQuery{Repository: id.repo, Reference: id.digest.String()})
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrTooManyTags) {
		return none, nil
	}
	isByPerson := func(d digest.Digest) bool { return !by.isImageExpired[imageID{id.repo, d}] }
	if err != nil || len(plan.Blobs) > 0 || slices.ContainsFunc(plan.Manifests, isByPerson) {
		return none, err
	}
	plan.Tags = slices.DeleteFunc(plan.Tags, func(tag metadata.TagDetails) bool {
		return oci.SubjectOfTag(tag.Name, tag.Digest) == "" || by.isTagWithdrawn[recall.Tag{Repo: id.repo, Name: tag.Name}]
	})
	return plan, nil
}

// undeletedCatalog reads one repository as it would be after an undeletion.
type undeletedCatalog struct {
	Catalog
	manifests map[digest.Digest]metadata.Manifest
	blobs     map[digest.Digest]census.Availability // of what these manifests reference
}

func (s *Service) previewUndeletion(ctx context.Context, plan metadata.Undeletion) (undeletedCatalog, error) {
	preview := undeletedCatalog{Catalog: s.Catalog, manifests: map[digest.Digest]metadata.Manifest{}}
	var references []digest.Digest
	err := s.Catalog.ViewTags(func(view *metadata.TagView) error {
		deleted, err := view.DeletedManifests(plan.Repo)
		for _, m := range deleted {
			if err == nil && slices.Contains(plan.Manifests, m.Digest) {
				references = append(references, m.References...)
				preview.manifests[m.Digest], err = view.DeletedBody(plan.Repo, m.Digest)
			}
		}
		return err
	})
	if err == nil {
		preview.blobs, err = s.CheckBlobs(ctx, references)
	}
	for d, availability := range preview.blobs {
		if s.awaitsBucket(d, availability) { // its link returns too
			preview.blobs[d] = census.Available
		}
	}
	return preview, err
}

// ManifestHere implements Catalog.
func (u undeletedCatalog) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	if m, returns := u.manifests[d]; returns {
		return m, nil
	}
	return u.Catalog.ManifestHere(repo, d)
}

// BlobHere implements Catalog. Its callers ask only whether the blob is linked.
func (u undeletedCatalog) BlobHere(repo string, d digest.Digest) (metadata.Blob, error) {
	if availability, isReferenced := u.blobs[d]; isReferenced && availability == census.Available {
		return metadata.Blob{}, nil
	}
	return u.Catalog.BlobHere(repo, d)
}
