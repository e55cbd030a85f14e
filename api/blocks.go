package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// refuseIfBlocked returns the error for a request of the manifest d, which may be "".
func (s *server) refuseIfBlocked(w http.ResponseWriter, r *http.Request, repo string, d digest.Digest) error {
	if d == "" {
		return nil
	}
	err := s.Admin.Blocks.CheckPull(repo, d)
	if !errors.Is(err, oci.ErrDenied) {
		return err
	}
	addWarningHeader(w, toClientError(err).Message) // the answer to a HEAD has no body
	if isCheckBeforePush(r) {
		return oci.ErrManifestUnknown
	}
	return err
}

// isCheckBeforePush recognizes the HEAD with which containerd and BuildKit look at a tag before they push it. After a 403
// they would not push the fix. Unlike their pulls, it accepts only the type that is pushed, and */*.
func isCheckBeforePush(r *http.Request) bool {
	_, others, _ := strings.Cut(r.Header.Get("Accept"), ",")
	return r.Method == http.MethodHead && strings.TrimSpace(others) == "*/*"
}

// checkUnblocked refuses a publication that tags a blocked image.
func (s *server) checkUnblocked(ctx context.Context, p publication) error {
	loadPending := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		for _, image := range p.images {
			if image.digest == d && image.body != nil {
				return image.manifest, image.body, nil
			}
		}
		if p.loadAdded == nil {
			return oci.Manifest{}, nil, oci.ErrManifestUnknown
		}
		return p.loadAdded(ctx, d)
	}
	for _, t := range p.tags {
		if err := s.Admin.Blocks.CheckImage(ctx, t.Repo, t.Digest, loadPending); err != nil {
			return fmt.Errorf("%w: %w", errUnverified, err)
		}
	}
	return nil
}

// checkImageUnblocked returns ErrDenied if a stored image is blocked in whole or in part.
func (s *server) checkImageUnblocked(ctx context.Context, repo string, d digest.Digest) error {
	return s.Admin.Blocks.CheckImage(ctx, repo, d, nil)
}

// isImageBlocked reports whether the image d or one of its platforms is blocked.
func isImageBlocked(ctx context.Context, blocks Blocks, repo string, d digest.Digest) bool {
	return errors.Is(blocks.CheckImage(ctx, repo, d, nil), oci.ErrDenied)
}
