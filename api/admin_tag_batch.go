package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TagSetter sets several tags in one transaction. metadata.Catalog implements it.
type TagSetter interface {
	SetTags(ctx context.Context, targets []metadata.TagTarget) error
	Cluster() metadata.Cluster
}

// authenticateAndSetTagBatch is setTagBatch for a client without an operator token.
func (s *server) authenticateAndSetTagBatch(w http.ResponseWriter, r *http.Request) error {
	if err := s.syncAndAuthenticate(requestStateFrom(r), w, r, auth.Push.String(), true); err != nil {
		return s.addAuthChallenge(w, r, err)
	}
	return s.setTagBatch(w, r)
}

// setTagBatch handles POST /flotilla/v1/tags/batch. It sets all tags or none, so that no site list
// holds half a release. The client needs the right to push to each repository.
func (s *server) setTagBatch(w http.ResponseWriter, r *http.Request) error {
	if s.Admin.Tags == nil {
		return oci.ErrUnsupported
	}
	var batch admin.TagBatch
	if err := decodeJSONBody(r, &batch); err != nil {
		return err
	}
	if len(batch.Tags) == 0 || len(batch.Tags) > metadata.MaxTagsAtOnce {
		return oci.ErrTooManyTags.Because("1 to %d tags can be set at once, not %d", metadata.MaxTagsAtOnce, len(batch.Tags))
	}
	state, seen := requestStateFrom(r), map[string]bool{}
	for _, t := range batch.Tags {
		if err := s.authorizeBatchTag(w, r, t); err != nil {
			return err
		}
		name := t.Repository + ":" + t.Tag
		if seen[name] {
			return oci.ErrTagInvalid.Because("%s is given twice", name)
		}
		seen[name] = true
	}
	if err := s.Room(); err != nil {
		return err
	}
	var targets []metadata.TagTarget
	var audited []string
	for i, t := range batch.Tags {
		target, err := s.resolveBatchTag(r, t)
		if err != nil {
			return err
		}
		batch.Tags[i].Digest = target.Digest
		targets, audited = append(targets, target), append(audited, t.Repository+":"+t.Tag+"@"+target.Digest.String())
	}
	if err := s.Admin.Tags.SetTags(contextWithActor(r), targets); err != nil {
		return err
	}
	state.auditAttrs = append(state.auditAttrs, slog.Any("tags", audited))
	return writeJSON(w, http.StatusOK, batch)
}

// authorizeBatchTag validates the names of t, and checks that the client may set the tag.
func (s *server) authorizeBatchTag(w http.ResponseWriter, r *http.Request, t admin.BatchTag) error {
	if err := oci.CheckName(t.Repository); err != nil {
		return err
	}
	if err := oci.CheckTag(t.Tag); err != nil {
		return err
	}
	if err := s.checkMirrorAllowsPush(t.Repository, auth.Push); err != nil {
		return err
	}
	state := requestStateFrom(r)
	if state.isOperator {
		return nil
	}
	return s.addAuthChallenge(w, r, s.Auth.Allow(state.principal, t.Repository, auth.Push), requiredTokenScope(t.Repository, auth.Push))
}

// resolveBatchTag resolves t.Image to the manifest that the tag will point to. As for a push, the repository
// must have the manifest's blobs, unless the mesh allows sparse images.
func (s *server) resolveBatchTag(r *http.Request, t admin.BatchTag) (target metadata.TagTarget, err error) {
	ref, err := oci.ParseReference(t.Image)
	if err != nil {
		return target, err
	}
	stored, err := s.Catalog.Manifest(r.Context(), t.Repository, ref)
	if errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown) {
		err = oci.ErrManifestUnknown.Because("%s has no image %s", t.Repository, ref)
	}
	if err != nil {
		return target, err
	}
	body, release, err := s.loadManifestBody(r, stored)
	defer release()
	if err != nil {
		return target, err
	}
	m, err := oci.ParseManifest(stored.MediaType, stored.Digest, body)
	if err != nil {
		return target, err
	}
	for _, b := range m.Blobs {
		if _, err := s.Catalog.BlobHere(t.Repository, b.Digest); err != nil && !s.Admin.Tags.Cluster().AllowSparse {
			return target, oci.ErrManifestBlobUnknown.Because("%s lacks the blob %s of the image %s", t.Repository, b.Digest, ref)
		}
	}
	return metadata.TagTarget{Repo: t.Repository, Tag: t.Tag, Digest: m.Digest, IsImmutable: s.Auth.Immutable(t.Repository, t.Tag)}, nil
}
