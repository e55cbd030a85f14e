package api

import (
	"context"
	"net/http"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// maxConcurrentImageChecks limits the requests that the check of one list sends to upstreams at a time.
const maxConcurrentImageChecks = 8

// checkImages handles POST /flotilla/v1/pins/check.
func (s *server) checkImages(w http.ResponseWriter, r *http.Request) error {
	var request admin.ImageCheck
	if err := decodeJSONBody(r, &request); err != nil {
		return err
	}

	names, err := request.Names.Parse()
	if err != nil {
		return err
	}

	// The images may have been pushed to another node a moment ago.
	ctx := r.Context()
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}

	progress.BeginWait(ctx, "looking up the images", progress.MaxWait)
	failures := make([]error, len(names))
	var checks errgroup.Group
	checks.SetLimit(maxConcurrentImageChecks)
	for i, name := range names {
		checks.Go(func() error {
			failures[i] = s.checkImageAvailable(ctx, name)
			return ctx.Err()
		})
	}
	if err := checks.Wait(); err != nil {
		return err
	}

	checked := admin.CheckedImages{Unavailable: []admin.UnavailableImage{}}
	for i, failure := range failures {
		if failure != nil {
			checked.Unavailable = append(checked.Unavailable, admin.UnavailableImage{
				Name:      names[i].String(),
				Reason:    toClientError(failure).Message,
				IsBlocked: oci.IsBlocked(failure),
			})
		}
	}
	return writeJSON(w, http.StatusOK, checked)
}

// checkImageAvailable returns the error that a pull of the image's manifest would get.
func (s *server) checkImageAvailable(ctx context.Context, name admin.ImageName) error {
	ref, err := oci.ParseReference(name.Reference())
	if err != nil {
		return err
	}

	repo, d, err := s.resolveOrFetchImage(ctx, name.Repo, ref)
	if err != nil {
		return err
	}
	return s.checkImageUnblocked(ctx, repo, d)
}

func (s *server) resolveOrFetchImage(ctx context.Context, name string, ref oci.Reference) (repo string, d digest.Digest, err error) {
	if repo, isMirrored := s.Mirror.Resolve("", name); isMirrored {
		d, _, err = s.Mirror.ManifestOfAge(ctx, repo, ref)
		return repo, d, err
	}

	manifest, err := s.Catalog.Manifest(ctx, name, ref)
	return name, manifest.Digest, err
}
