package api

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// setTagBatch handles POST /flotilla/v1/tags/batch. It sets all tags or none, so that no site list
// holds half a release. The client needs the right to push to each repository.
func (s *server) setTagBatch(w http.ResponseWriter, r *http.Request) error {
	var batch admin.TagBatch
	if err := decodeJSONBody(r, &batch); err != nil {
		return err
	}
	if err := s.publishTagBatch(w, r, batch, nil); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, batch)
}

// publishTagBatch sets the tags of batch, and fills in their digests. movesFrom, unless nil, has the image that each must name now.
func (s *server) publishTagBatch(w http.ResponseWriter, r *http.Request, batch admin.TagBatch, movesFrom []digest.Digest) error {
	if len(batch.Tags) == 0 || len(batch.Tags) > metadata.MaxTagsAtOnce {
		return oci.ErrTooManyTags.Because("1 to %d tags can be set at once, not %d", metadata.MaxTagsAtOnce, len(batch.Tags))
	}
	repos, err := s.resolveBatchNames(w, r, batch)
	if err != nil {
		return err
	}
	state := requestStateFrom(r)
	state.authorize = func() error { return s.authorizePushes(w, r, repos) }
	err = s.publish(r, repos, func() (publication, error) {
		p, err := s.describeTagBatch(r, batch)
		for i := range min(len(p.tags), len(movesFrom)) {
			p.tags[i].MovesFrom = movesFrom[i]
		}
		return p, err
	})
	if err != nil {
		return err
	}
	var audited []string
	for _, t := range batch.Tags {
		audited = append(audited, t.Repository+":"+t.Tag+"@"+t.Digest.String())
	}
	state.auditAttrs = append(state.auditAttrs, slog.Any("tags", audited))
	return nil
}

// resolveBatchNames validates the tags of batch, replaces its names by local repositories, and returns these.
func (s *server) resolveBatchNames(w http.ResponseWriter, r *http.Request, batch admin.TagBatch) (repos []string, err error) {
	seen := map[string]bool{}
	for i := range batch.Tags {
		t := &batch.Tags[i]
		if t.Repository, err = s.resolveRepository(w, r, t.Repository); err != nil {
			return nil, err
		}
		if err := oci.CheckTag(t.Tag); err != nil {
			return nil, err
		}
		name := t.Repository + ":" + t.Tag
		if seen[name] {
			return nil, oci.ErrTagInvalid.Because("%s is given twice", name)
		}
		seen[name] = true
		repos = append(repos, t.Repository)
	}
	return repos, nil
}

// authorizePushes requires the right to push to each of repos.
func (s *server) authorizePushes(w http.ResponseWriter, r *http.Request, repos []string) error {
	state := requestStateFrom(r)
	if state.isOperator {
		return nil
	}
	for _, repo := range repos {
		if err := s.Auth.Allow(state.principal, repo, auth.Push); err != nil {
			return s.addAuthChallenge(w, r, err, requiredTokenScope(repo, auth.Push))
		}
	}
	return nil
}

// describeTagBatch fills in the digests of batch, and returns the publication that sets its tags.
func (s *server) describeTagBatch(r *http.Request, batch admin.TagBatch) (p publication, _ error) {
	catchUp := sync.OnceValue(func() error { return s.Catalog.Sync(r.Context()) })
	for i, t := range batch.Tags {
		ref, err := oci.ParseReference(t.Image)
		if err != nil {
			return p, err
		}
		stored, err := s.findBatchImage(r.Context(), t.Repository, ref, catchUp)
		if oci.IsManifestUnknown(err) {
			err = oci.ErrManifestUnknown.Because("%s has no image %s", t.Repository, ref)
		}
		if err != nil {
			return p, err
		}
		batch.Tags[i].Digest = stored.Digest
		p.tags = append(p.tags, metadata.TagTarget{Repo: t.Repository, Tag: t.Tag, Digest: stored.Digest})
		p.images = append(p.images, publishedImage{repo: t.Repository, digest: stored.Digest})
	}
	p.linkCached = func() error { return s.linkCachedImages(r, p.images) }
	p.commit = func(ctx context.Context, _ time.Time, isImmutable tagPredicate) error {
		for i, t := range p.tags {
			p.tags[i].IsImmutable = isImmutable(t.Repo, t.Tag)
		}
		return s.Catalog.SetTags(ctx, p.tags)
	}
	return p, nil
}

// findBatchImage is Catalog.Manifest for the images of a batch, whose tags share one round trip to the leader in catchUp.
func (s *server) findBatchImage(
	ctx context.Context, repo string, ref oci.Reference, catchUp func() error,
) (metadata.Manifest, error) {
	if ref.Tag != "" {
		if err := catchUp(); err != nil {
			return metadata.Manifest{}, err
		}
		tag, err := s.Catalog.TagHere(repo, ref.Tag)
		if err != nil {
			return metadata.Manifest{}, err
		}
		if tag.Digest == "" {
			return metadata.Manifest{}, oci.ErrManifestUnknown
		}
		ref = oci.Reference{Digest: tag.Digest}
	}
	return s.Catalog.Manifest(ctx, repo, ref)
}
