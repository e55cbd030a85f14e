package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// listBrokenImages handles GET /flotilla/v1/broken?repo=PATTERN&after=.
func (s *server) listBrokenImages(w http.ResponseWriter, r *http.Request) error {
	scope, matches, err := s.parseRepositoryPattern(r)
	if err != nil {
		return err
	}
	list, err := s.Admin.Broken.ListBroken(r.Context(), scope, matches, r.URL.Query().Get("after"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// rollBackTag handles POST /flotilla/v1/broken/rollback. It moves one tag, and those that return together with it.
func (s *server) rollBackTag(w http.ResponseWriter, r *http.Request) error {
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
	if err := s.commitTagRollback(r, move); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, move)
}

func (s *server) commitTagRollback(r *http.Request, move admin.Rollback) error {
	repos := []string{move.Repository}
	if errors.Is(s.checkImageUnblocked(r.Context(), move.Repository, move.From), oci.ErrDenied) {
		repos = nil // a recall also moves mirrored tags, which accept no push
	}
	err := s.publish(r, repos, func() (publication, error) { return describeRollback(s, r, move) })
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrManifestBlobUnknown) || errors.Is(err, errNoLiveCopy) {
		err = oci.ErrConflict.Because("the image %s is not complete, so tag %s was not moved to it", move.To, move.Tag).Wrap(err)
	}
	return err
}

// describeRollback returns the publication that moves a tag back with its group.
func describeRollback(s *server, r *http.Request, request admin.Rollback) (p publication, _ error) {
	if err := s.checkImageUnblocked(r.Context(), request.Repository, request.To); err != nil {
		return p, err
	}
	moves, err := undeleteForRollback(s, r, request)
	if err != nil {
		return p, err
	}
	var audited []string
	for _, move := range moves {
		request.Plan = move.Plan // so that the commit makes only the moves that are checked here
		p.tags = append(p.tags, metadata.TagTarget{Repo: move.Repository, Tag: move.Tag, Digest: move.To})
		if !s.isMirrored(move.Repository) { // cached layers have no links
			p.images = append(p.images, publishedImage{repo: move.Repository, digest: move.To})
		}
		audited = append(audited, move.Repository+":"+move.Tag+"@"+move.To.String())
	}
	if len(moves) > 1 {
		state := requestStateFrom(r)
		state.auditAttrs = append(state.auditAttrs, slog.Any("tags", audited))
	}
	// RollBack refuses an immutable tag by itself, since a rollback always moves its tags.
	p.commit = func(ctx context.Context, _ time.Time, _ tagPredicate) error {
		return s.Admin.Broken.RollBack(ctx, request)
	}
	return p, nil
}

// undeleteForRollback brings back the expired images that a rollback needs, and returns its moves. It plans again after each
// repository's first image, because the next may share platforms with it.
func undeleteForRollback(s *server, r *http.Request, request admin.Rollback) ([]admin.Rollback, error) {
	for range metadata.MaxTagsAtOnce + 1 {
		moves, undeletions, err := s.Admin.Broken.ExpandRollback(r.Context(), request)
		if err != nil || len(undeletions) == 0 {
			return moves, err
		}
		for _, plan := range slices.CompactFunc(undeletions, func(a, b metadata.Undeletion) bool { return a.Repo == b.Repo }) {
			err := s.publish(r, nil, func() (publication, error) {
				p, err := s.describeUndeletion(r, plan)
				p.charges = nil // a full quota must not stop a recall
				return p, err
			})
			if err != nil {
				return nil, err
			}
		}
	}
	return nil, oci.ErrConflict.Because("the earlier images of tag %s are being deleted, so it was not moved", request.Tag)
}
