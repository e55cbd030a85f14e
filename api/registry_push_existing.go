package api

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// requireLiveCopy checks, for a HEAD request, that a live node holds the linked blob d. If all holders are
// down it returns ErrBlobUnknown, because clients upload a blob again only after a 404. If this node cannot
// accept pushes, it returns ErrUnavailable instead: an upload would be useless, and the node is more likely
// to be cut off itself.
func (s *server) requireLiveCopy(ctx context.Context, d digest.Digest) error {
	if s.Blobs.HasLiveCopy(ctx, d) {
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
	return len(repos) > 0 && !s.Blobs.HasLiveCopy(ctx, d), err
}
