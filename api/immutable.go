package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// siteListGuard is a Deleter that keeps clients from deleting what a site list needs.
type siteListGuard interface {
	DeleteAsAdmin(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error)
	CheckUnlisted(ctx context.Context, repo string, ref oci.Reference, isAdmin bool) error
}

// checkUnlisted returns ErrDenied if a site list keeps the sender from deleting a tag, manifest or blob.
func (s *server) checkUnlisted(r *http.Request, repo string, ref oci.Reference) error {
	if guard, ok := s.Admin.Deleter.(siteListGuard); ok {
		return guard.CheckUnlisted(r.Context(), repo, ref, s.isFromAdmin(r))
	}
	return nil
}

// deleteAsSender previews or carries out a deletion with the rights of the sender.
func (s *server) deleteAsSender(r *http.Request, request admin.DeletionRequest) (admin.Deletion, error) {
	if guard, ok := s.Admin.Deleter.(siteListGuard); ok && s.isFromAdmin(r) {
		return guard.DeleteAsAdmin(contextWithActor(r), request)
	}
	return s.Admin.Deleter.Delete(contextWithActor(r), request)
}

// isFromAdmin reports whether the sender is an administrator, or has the mesh's secret. It verifies the
// token itself, because the middleware of a mesh without accounts does not.
func (s *server) isFromAdmin(r *http.Request) bool {
	state := requestStateFrom(r)
	token, hasToken := extractOperatorToken(r)
	return state.isOperator || hasToken && s.Admin.Check(token) == nil || s.Auth.Allow(state.principal, "", auth.Admin) == nil
}

// immutableTags returns those of tags that may be neither moved nor deleted.
func (s *server) immutableTags(repo string, tags []string) (immutable []string) {
	for _, tag := range tags {
		if s.Auth.Immutable(repo, tag) {
			immutable = append(immutable, tag)
		}
	}
	return immutable
}

// checkTagsMutable returns ErrDenied if one of the tags is immutable.
func (s *server) checkTagsMutable(repo string, tags ...string) error {
	if immutable := s.immutableTags(repo, tags); len(immutable) > 0 {
		return oci.ErrDenied.Because("tag %s is immutable", immutable[0])
	}
	return nil
}

// deleteUnlessImmutable deletes a manifest unless an immutable tag needs it. The delete succeeds only if the
// manifest's own tags are unchanged since the check, so an immutable tag that is pushed concurrently is
// protected too.
func (s *server) deleteUnlessImmutable(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error) {
	const maxAttempts = 10
	for range maxAttempts {
		tags, err := s.Catalog.TagsOn(ctx, repo, d)
		if err == nil {
			err = s.checkTagsMutable(repo, tags...)
		}
		if err == nil {
			err = s.checkNoImmutableParent(ctx, repo, d)
		}
		if err != nil {
			return false, err
		}
		everywhere, err = s.Catalog.DeleteTagged(ctx, repo, d, tags)
		if !errors.Is(err, oci.ErrConflict) {
			return everywhere, err
		}
	}
	return false, oci.ErrConflict.Because("other requests keep changing the tags of this manifest; try again")
}

// maxParentsChecked bounds the search of checkNoImmutableParent. It must not exceed the
// length at which Catalog.NamedBy truncates its result, or a parent could go unseen.
const maxParentsChecked = 100

// checkNoImmutableParent returns ErrDenied if a manifest with an immutable tag refers to the
// blob or manifest d, directly or through nested indexes. It also refuses if d has too many
// parents to check. The check is not atomic with the delete that follows it: a parent that gets
// its immutable tag between the two is not protected.
func (s *server) checkNoImmutableParent(ctx context.Context, repo string, d digest.Digest) error {
	if !s.Auth.HasImmutable(repo) {
		return nil
	}
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}
	visited := map[digest.Digest]bool{d: true}
	for queue := []digest.Digest{d}; len(queue) > 0; queue = queue[1:] {
		parents, err := s.Catalog.NamedBy(repo, queue[0])
		if err != nil {
			return err
		}
		for _, parent := range parents {
			if visited[parent] {
				continue
			}
			visited[parent], queue = true, append(queue, parent)
			tags, err := s.Catalog.TagsOn(ctx, repo, parent)
			if err != nil {
				return err
			}
			if immutable := s.immutableTags(repo, tags); len(immutable) > 0 {
				return oci.ErrDenied.Because("%s is part of the image with the immutable tag %s", d, immutable[0])
			}
			if len(visited) >= maxParentsChecked {
				return oci.ErrDenied.Because("%s is part of too many images to check them all for immutable tags; delete those images first", d)
			}
		}
	}
	return nil
}
