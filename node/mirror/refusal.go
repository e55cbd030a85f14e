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
	return oci.ErrDenied.Because("%s refuses the mesh's account: if its password has expired, set a new one with flotilla upstream add", u.Host)
}

// passOnDenial returns the error for a client's lookup that failed with err. GHCR, Docker Hub and
// others deny a repository that does not exist. If the mesh has never had the repository, that is the
// client's mistake and no failure of the mesh, so the client gets the denial instead of a 503, which
// it would retry and alerts would count. A 404 would claim more than is known: a mesh behind this
// one would take the repository as deleted.
func (m *Mirror) passOnDenial(ctx context.Context, q lookupRequest, err error) error {
	if q.Cause != "" || q.Token || q.Blob || q.Have != "" || !upstream.IsRepositoryDenied(err) {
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
