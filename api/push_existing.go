package api

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// copyChecker is an optional interface of Blobs for the content that a push relies on without
// uploading it. mesh.Blobs implements it.
type copyChecker interface {
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	ConfirmInTwoZones(ctx context.Context, list func() ([]digest.Digest, error)) error
}

// hasLiveCopy reports whether a node that can be reached holds the linked blob d.
func (s *server) hasLiveCopy(ctx context.Context, d digest.Digest) bool {
	checker, ok := s.Blobs.(copyChecker)
	return !ok || checker.HasLiveCopy(ctx, d)
}

// requireLiveCopy checks, for a HEAD request, that a live node holds the linked blob d. If all holders are
// down it returns ErrBlobUnknown, because clients upload a blob again only after a 404. If this node cannot
// accept pushes, it returns ErrUnavailable instead: an upload would be useless, and the node is more likely
// to be cut off itself.
func (s *server) requireLiveCopy(ctx context.Context, d digest.Digest) error {
	if s.hasLiveCopy(ctx, d) {
		return nil
	}
	if err := s.Health.Writable(ctx); err != nil {
		return oci.ErrUnavailable.Because("no node that holds the blob can be reached").Wrap(err)
	}
	return oci.ErrBlobUnknown
}

// isMountUseless reports whether d is linked somewhere, but all its holders are down.
func (s *server) isMountUseless(ctx context.Context, d digest.Digest) (bool, error) {
	repos, err := s.Catalog.Linking(d, "", 1)
	return len(repos) > 0 && !s.hasLiveCopy(ctx, d), err
}
