package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// NewDeltaBaseRule returns the rule for the bases of deltas, which downloads and forecasts share. It reports whether a
// client that may pull from repo, and from the repositories that mayPull accepts, could also pull the blob base. Only
// then does a delta against base reveal nothing new.
func NewDeltaBaseRule(catalog *metadata.Catalog, mirror Mirror) func(ctx context.Context, repo string, base digest.Digest, mayPull func(repo string) bool) bool {
	return deltaBaseRule{catalog, mirror}.allows
}

// mayUseAsDeltaBase applies that rule to the sender of r. A base that fails it is treated as unknown.
func (s *server) mayUseAsDeltaBase(r *http.Request, repo string, base digest.Digest) bool {
	mayPull := func(other string) bool {
		return s.Auth.IsOpenTo(r) || s.Auth.Allow(requestStateFrom(r).principal, other, auth.Pull) == nil
	}
	return deltaBaseRule{s.Catalog, s.Mirror}.allows(r.Context(), repo, base, mayPull)
}

type deltaBaseRule struct {
	catalog *metadata.Catalog
	mirror  Mirror
}

func (rule deltaBaseRule) allows(ctx context.Context, repo string, base digest.Digest, mayPull func(repo string) bool) bool {
	if base == oci.EmptyDeltaBase || localMetadataHasBlob(ctx, rule.catalog, rule.mirror, repo, base) {
		return true
	}
	const maxRepositories = 32 // if none of these is readable, the delta does without the base
	others, err := rule.catalog.Linking(base, "", maxRepositories)
	return err == nil && slices.ContainsFunc(others, func(other string) bool {
		return mayPull(other) && rule.servesLinkedBlob(ctx, other, base)
	})
}

// localMetadataHasBlob reports whether this node's metadata shows the blob in repo.
func localMetadataHasBlob(ctx context.Context, catalog *metadata.Catalog, mirror Mirror, repo string, d digest.Digest) bool {
	if _, isMirrored := mirror.Resolve("", repo); isMirrored {
		return mirror.HasHere(ctx, repo, d)
	}
	_, err := catalog.BlobHere(repo, d)
	return err == nil
}

// servesLinkedBlob reports whether a repository that links the blob d would serve it without a wait for an upstream. It
// does not if the upstream has withdrawn the mesh's access, or has never shown that the repository has the blob.
func (rule deltaBaseRule) servesLinkedBlob(ctx context.Context, repo string, d digest.Digest) bool {
	if _, isMirrored := rule.mirror.Resolve("", repo); !isMirrored {
		return true
	}
	if !rule.mirror.HasHere(ctx, repo, d) {
		return false
	}
	_, err := rule.mirror.Blob(ctx, repo, d)
	return err == nil
}
