package api

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// deleteAsSender previews or carries out a deletion with the rights of the sender.
func (s *server) deleteAsSender(r *http.Request, request admin.DeletionRequest) (admin.Deletion, error) {
	if s.isFromAdmin(r) {
		return s.Admin.Deleter.DeleteAsAdmin(contextWithActor(r), request)
	}
	deletion, err := s.Admin.Deleter.Delete(contextWithActor(r), request)
	s.redactReasons(r, deletion.InUse)
	return deletion, err
}

// isFromAdmin reports whether the sender is an administrator, or has the mesh's secret. It verifies the
// token itself, because the middleware of a mesh without accounts does not.
func (s *server) isFromAdmin(r *http.Request) bool {
	state := requestStateFrom(r)
	token, hasToken := extractOperatorToken(r)
	return state.isOperator || (hasToken && s.Admin.Check(token) == nil) || s.Auth.Allow(state.principal, "", auth.Admin) == nil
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

// maxParentsChecked bounds the search of checkHoldersMutable. It must not exceed the
// length at which Catalog.NamedBy truncates its result, or a parent could go unseen.
const maxParentsChecked = 100

// checkTagDeletable returns ErrDenied if a tag is immutable, or attaches a signature or the like to an image
// that an immutable tag needs. Such a tag may still move, because cosign moves it to add a signature.
func (s *server) checkTagDeletable(ctx context.Context, repo, tag string) error {
	if err := s.checkTagsMutable(repo, tag); err != nil || oci.AttachedTo(tag) == "" || !s.Auth.HasImmutable(repo) {
		return err
	}
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}
	current, err := s.Catalog.TagHere(repo, tag)
	if err != nil || current.Digest == "" {
		return err
	}
	if subject := oci.SubjectOfTag(tag, current.Digest); subject.Validate() == nil {
		return s.checkHoldersMutable(ctx, repo, "tag "+tag, []digest.Digest{subject})
	}
	return nil
}

// checkNoImmutableParent returns ErrDenied if the blob or manifest d is part of an image with an
// immutable tag, or of something that is attached to one. The check is not atomic with the delete that
// follows it: an image that gets its immutable tag between the two is not protected.
func (s *server) checkNoImmutableParent(ctx context.Context, repo string, d digest.Digest) error {
	if !s.Auth.HasImmutable(repo) {
		return nil
	}
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}
	holders, err := s.listHolders(repo, d)
	if err != nil {
		return err
	}
	return s.checkHoldersMutable(ctx, repo, d.String(), holders)
}

// checkHoldersMutable returns ErrDenied if one of the manifests in queue has an immutable tag, or one
// that holds them, directly or through others. It also refuses if they are too many to check. part names
// what is being deleted.
func (s *server) checkHoldersMutable(ctx context.Context, repo, part string, queue []digest.Digest) error {
	for visited := map[digest.Digest]bool{}; len(queue) > 0; queue = queue[1:] {
		if visited[queue[0]] {
			continue
		}
		visited[queue[0]] = true
		tags, err := s.Catalog.TagsOn(ctx, repo, queue[0])
		if err != nil {
			return err
		}
		if immutable := s.immutableTags(repo, tags); len(immutable) > 0 {
			return oci.ErrDenied.Because("%s is part of the image with the immutable tag %s", part, immutable[0])
		}
		if len(visited)+1 >= maxParentsChecked { // Catalog.NamedBy also lists the part, if that is a manifest
			return oci.ErrDenied.Because("%s is part of too many images to check them all for immutable tags; delete those images first", part)
		}
		holders, err := s.listHolders(repo, queue[0])
		if err != nil {
			return err
		}
		queue = append(queue, holders...)
	}
	return nil
}

// listHolders returns the other manifests that refer to d, and the images that d is attached to.
func (s *server) listHolders(repo string, d digest.Digest) ([]digest.Digest, error) {
	holders, err := s.Catalog.NamedBy(repo, d)
	if err != nil {
		return nil, err
	}
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		ties, err := view.Holders(repo, d)
		if err != nil {
			return err
		}
		if ties.Subject != "" {
			holders = append(holders, ties.Subject)
		}
		for _, tag := range ties.Tags {
			if subject := oci.SubjectOfTag(tag.Name, d); subject.Validate() == nil {
				holders = append(holders, subject)
			}
		}
		return nil
	})
	if err != nil && !oci.IsManifestUnknown(err) { // d may be a blob
		return nil, err
	}
	return slices.DeleteFunc(holders, func(holder digest.Digest) bool { return holder == d }), nil
}
