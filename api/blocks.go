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
// they would not push the fix.
func isCheckBeforePush(r *http.Request) bool {
	return r.Method == http.MethodHead && expectsKnownType(r)
}

// expectsKnownType reports whether r accepts one type and */*, as containerd and BuildKit do once they have the
// manifest's descriptor. To resolve a name, they accept all types of manifests.
func expectsKnownType(r *http.Request) bool {
	_, others, _ := strings.Cut(r.Header.Get("Accept"), ",")
	return strings.TrimSpace(others) == "*/*"
}

// mayFallBack reports whether the sender of r uses this mesh as a mirror of another registry, which it may ask next.
func (s *server) mayFallBack(r *http.Request) bool {
	registry := namespaceParam(r)
	if registry == "" {
		return false
	}
	return s.isCentreName(registry) || s.checkHostIsSelf(r, registry) != nil
}

// refuseWithoutFallback refuses a blocked manifest so that containerd ends the pull. After any 4xx or 5xx, it would
// get the image from its next host, the upstream. The header Warning already has the reason.
func refuseWithoutFallback(w http.ResponseWriter, r *http.Request, refusal error) {
	forbidCaching(w)

	// containerd fetches the platform of an index without resolving it, and then moves on after every status but 2xx.
	// It stays with a host that has answered, and fails on the missing content.
	if r.Method == http.MethodGet && expectsKnownType(r) {
		w.WriteHeader(http.StatusNoContent)
		return
	}

	// containerd's resolver gives up on a 3xx that it cannot follow.
	http.Error(w, toClientError(refusal).Message, http.StatusMultipleChoices)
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
