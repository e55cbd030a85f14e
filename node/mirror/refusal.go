package mirror

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
)

// refusedLoginError returns an error with the remedy if err means that u refuses the mesh's password,
// and otherwise nil.
func refusedLoginError(u *upstreamConfig, err error) error {
	if !hasAccount(u) || !upstream.IsRefusedLogin(err) {
		return nil
	}
	return oci.ErrDenied.Because("%s refuses the mesh's account: if its password has expired, set a new one with flotilla upstream set", u.Host)
}

// exposeDenialIfRepoUnknown returns the error for a client's lookup that failed with err. GHCR, Docker Hub
// and others answer "denied" for a repository that does not exist. If the mesh has never had the repository,
// the client is at fault, so it gets the denial and not a 503, which clients retry and alerts count. A 404
// would claim more than is known: a downstream mesh would treat the repository as deleted.
func (m *Mirror) exposeDenialIfRepoUnknown(ctx context.Context, q lookupRequest, err error) error {
	if kind := q.kind(); q.Cause != "" || kind == kindToken || kind == kindBlob || q.Have != "" || !upstream.IsRepositoryDenied(err) {
		return err
	}
	if _, listErr := m.Catalog.Tags(ctx, q.Repo, metadata.Page{N: 1}); !errors.Is(listErr, oci.ErrNameUnknown) {
		return err
	}
	if failure, ok := errors.AsType[*oci.Error](err); ok {
		return oci.ErrDenied.Because("%s", failure.Message)
	}
	return err
}
