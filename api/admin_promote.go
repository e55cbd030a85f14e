package api

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxPromotedBlobCopies limits the blobs of a mirrored source that one promotion stores at once.
const maxPromotedBlobCopies = 16

// promoteImage handles POST /flotilla/v1/tags/promote.
func (s *server) promoteImage(w http.ResponseWriter, r *http.Request) error {
	req, ref, err := s.parsePromotion(w, r)
	if err != nil {
		return err
	}
	result, err := s.publishPromotion(w, r, req, ref)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, result)
}

// publishPromotion checks the sender's rights and, like a push, makes the bytes durable first. One log entry then
// stores all manifests and tags, so no client sees the image without its signatures.
func (s *server) publishPromotion(w http.ResponseWriter, r *http.Request, req admin.Promotion, ref oci.Reference) (admin.Promoted, error) {
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("repository", req.Repository), slog.String("reference", req.Tag), slog.String("from", req.From))
	var authorizing lock.Mutex // blobs are stored concurrently, and a refusal writes to the response's header
	state.authorize = func() error {
		authorizing.Lock()
		defer authorizing.Unlock()
		return s.authorizePromotion(w, r, req)
	}
	var plan *promotionPlan
	err := s.publish(r, []string{req.Repository}, func() (p publication, err error) {
		if plan, err = s.planPromotion(r, req, ref); err != nil {
			return p, err
		}
		return s.describePromotion(r, plan), nil
	})
	if err != nil {
		return admin.Promoted{}, err
	}
	state.auditAttrs = append(state.auditAttrs, slog.String("digest", plan.result.Digest.String()))
	return plan.result, nil
}

// describePromotion returns the publication that carries out plan.
func (s *server) describePromotion(r *http.Request, plan *promotionPlan) publication {
	return publication{
		tags:  plan.listTags(),
		added: plan.manifests,
		loadAdded: func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
			return plan.loadManifest(ctx, plan.from, d)
		},
		images:     plan.images,
		charges:    []quotaCharge{{plan.to, plan.manifests[:plan.imageManifests], false}, {plan.to, plan.manifests, true}},
		linkCached: func() error { return s.storeMirroredBlobs(r, plan) },
		commit: func(ctx context.Context, _ time.Time, isImmutable tagPredicate) error {
			return s.Catalog.Promote(ctx, plan.toPromotion(isImmutable))
		},
	}
}

// parsePromotion decodes the request body, and resolves the source and target names to local repositories.
func (s *server) parsePromotion(w http.ResponseWriter, r *http.Request) (req admin.Promotion, ref oci.Reference, err error) {
	if err := decodeJSONBody(r, &req); err != nil {
		return req, ref, err
	}
	for _, name := range []*string{&req.From, &req.Repository} {
		if *name, err = s.resolveRepository(w, r, *name); err != nil {
			return req, ref, err
		}
	}
	if err := oci.CheckTag(req.Tag); err != nil {
		return req, ref, err
	}
	ref, err = oci.ParseReference(req.Image)
	return req, ref, err
}

// authorizePromotion requires the rights to pull from the source and to push to the target.
func (s *server) authorizePromotion(w http.ResponseWriter, r *http.Request, req admin.Promotion) error {
	state := requestStateFrom(r)
	if state.isOperator {
		return nil
	}
	err := s.Auth.Allow(state.principal, req.Repository, auth.Push)
	if err == nil {
		err = s.Auth.Allow(state.principal, req.From, auth.Pull)
	}
	return s.addAuthChallenge(w, r, err, requiredTokenScope(req.Repository, auth.Push), requiredTokenScope(req.From, auth.Pull))
}

// storeMirroredBlobs uploads the blobs of a mirrored source that neither repository links.
func (s *server) storeMirroredBlobs(r *http.Request, plan *promotionPlan) error {
	if !plan.isMirrored {
		return nil
	}
	copies, ctx := errgroup.WithContext(r.Context())
	copies.SetLimit(1)
	lease := &requestStateFrom(r).lease
	if weight := int64(maxPromotedBlobCopies * (baseWeight + uploadWeight)); lease.TryGrowIfAmple(weight) {
		defer lease.Shrink(weight)
		copies.SetLimit(maxPromotedBlobCopies)
	}

	r = r.WithContext(ctx)
	lookup := metadata.NewLinkLookup(s.Catalog, plan.from, plan.to)
	for _, d := range plan.blobs {
		copies.Go(func() error {
			if ctx.Err() != nil {
				return oci.ErrUnavailable.Wrap(context.Cause(ctx))
			}
			err := lookup(oci.Descriptor{Digest: d})
			if errors.Is(err, oci.ErrBlobUnknown) {
				err = s.storeMirroredBlob(r, plan, d)
			}
			if errors.Is(err, oci.ErrBlobUnknown) {
				return oci.ErrManifestBlobUnknown.Because("%s lacks the blob %s of this image", plan.from, d)
			}
			return err
		})
	}
	return copies.Wait()
}

// storeMirroredBlob uploads a blob of the mirrored source to the target, from the cache or the upstream.
// If the promotion fails later, the link expires like that of an unfinished push.
func (s *server) storeMirroredBlob(r *http.Request, plan *promotionPlan, d digest.Digest) error {
	ctx := r.Context()
	progress.BeginWait(ctx, "copying "+d.String()+" from the upstream", maxRestoreStepTime)
	return s.copyMirroredBlob(r, plan.from, plan.to, d, func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
		return s.Mirror.Open(ctx, plan.from, d, oci.Read{})
	})
}

func (p *promotionPlan) listTags() (targets []metadata.TagTarget) {
	for d, tags := range p.tags {
		for _, tag := range tags {
			targets = append(targets, metadata.TagTarget{Repo: p.to, Tag: tag.Name, Digest: d})
		}
	}
	return targets
}

// toPromotion converts the plan to a metadata operation. The image comes last, so that the history shows its
// signatures before it.
func (p *promotionPlan) toPromotion(isImmutable tagPredicate) metadata.Promotion {
	op := metadata.Promotion{From: p.from, To: p.to, Blobs: p.blobs}
	for _, m := range slices.Backward(p.manifests) {
		for i, tag := range p.tags[m.Digest] {
			p.tags[m.Digest][i].IsImmutable = isImmutable(p.to, tag.Name)
		}
		op.Manifests = append(op.Manifests, metadata.PromotedManifest{Digest: m.Digest, Tags: p.tags[m.Digest]})
	}
	return op
}
