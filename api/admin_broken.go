package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// BrokenImages finds the images that cannot be pulled, and moves their tags back.
type BrokenImages interface {
	// ListBroken returns one page of the broken images in the repositories that matches accepts.
	// after is "" for the first page, and otherwise Next of the previous one.
	ListBroken(ctx context.Context, matches func(repo string) bool, after string) (admin.BrokenList, error)
	// RollBack moves a tag from a broken image to a complete one. It returns ErrConflict if the tag
	// or either image is not as r says.
	RollBack(ctx context.Context, r admin.Rollback) error
}

// reportDeleted records that a client has deleted the blob or manifest d. The deletion is
// committed, so an error is only logged.
func (s *server) reportDeleted(ctx context.Context, repo string, d digest.Digest) {
	if err := s.broken.OnDeleted(context.WithoutCancel(ctx), repo, d); err != nil {
		s.Log.Warn("could not record that a deletion breaks a tagged image", "repository", repo, "digest", d, "error", err)
	}
}

// listBrokenImages handles GET /flotilla/v1/broken?repo=PATTERN&after=.
func (s *server) listBrokenImages(w http.ResponseWriter, r *http.Request) error {
	if s.Admin.Broken == nil {
		return oci.ErrUnsupported
	}
	matches, err := s.parseRepositoryPattern(r)
	if err != nil {
		return err
	}
	list, err := s.broken.ListBroken(r.Context(), matches, r.URL.Query().Get("after"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// rollBackTag handles POST /flotilla/v1/broken/rollback. It moves one tag per request, so that each
// move has its own line in the audit log.
func (s *server) rollBackTag(w http.ResponseWriter, r *http.Request) error {
	if s.Admin.Broken == nil {
		return oci.ErrUnsupported
	}
	var move admin.Rollback
	if err := decodeJSONBody(r, &move); err != nil {
		return err
	}
	if err := errors.Join(move.From.Validate(), move.To.Validate()); err != nil {
		return oci.ErrDigestInvalid.Because("from and to must be digests").Wrap(err)
	}
	var err error
	if move.Repository, err = s.resolveRepository(w, r, move.Repository); err != nil {
		return err
	}
	if err := oci.CheckTag(move.Tag); err != nil {
		return err
	}
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("repository", move.Repository), slog.String("reference", move.Tag),
		slog.String("digest", move.To.String()), slog.String("replaced", move.From.String()))
	err = s.publish(r, []string{move.Repository}, func() (publication, error) {
		return publication{
			tags:   []metadata.TagTarget{{Repo: move.Repository, Tag: move.Tag, Digest: move.To}},
			images: []publishedImage{{repo: move.Repository, digest: move.To}},
			// RollBack refuses an immutable tag by itself, since a rollback always moves its tag.
			commit: func(ctx context.Context, _ time.Time, _ tagPredicate) error {
				return s.broken.RollBack(ctx, move)
			},
		}, nil
	})
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrManifestBlobUnknown) || errors.Is(err, errNoLiveCopy) {
		err = oci.ErrConflict.Because("the image %s is not complete, so tag %s was not moved to it", move.To, move.Tag).Wrap(err)
	}
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, move)
}
