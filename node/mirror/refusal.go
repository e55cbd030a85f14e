package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
)

// refusedLoginError returns an error with the remedy if err means that u refuses the mesh's password,
// and otherwise nil.
func refusedLoginError(u *upstreamConfig, err error) error {
	if !u.HasAccount() || !upstream.IsRefusedLogin(err) {
		return nil
	}
	return oci.ErrDenied.Because("%s refuses the mesh's account: if its password has expired, set a new one with flotilla upstream set", u.Host)
}

// narrowRefusalDetail marks an error for which isNarrowRefusal holds. Unlike the cause, an error's Detail
// reaches other nodes.
const narrowRefusalDetail = "refused by the upstream"

// isNarrowRefusal reports whether the upstream has refused only one image or one operation, such as a list.
// That says nothing against the account, so it withdraws no copies. A retry does not help, so clients get 403.
func isNarrowRefusal(err error) bool {
	if failure, ok := errors.AsType[*oci.Error](err); ok && failure.Detail == narrowRefusalDetail {
		return errors.Is(failure, oci.ErrDenied)
	}
	return upstream.IsRefusal(err) && !isAccountRefusal(err)
}

// isAccountRefusal reports whether the upstream has refused the password or a whole repository.
func isAccountRefusal(err error) bool {
	return upstream.IsRefusedLogin(err) || upstream.IsRepositoryDenied(err)
}

// markNarrowRefusal returns err, in a form that other nodes recognize if it is a narrow refusal.
func markNarrowRefusal(err error) error {
	if failure, ok := errors.AsType[*oci.Error](err); ok && isNarrowRefusal(err) {
		return failure.WithDetail(narrowRefusalDetail)
	}
	return err
}

// refusalLogInterval is how often the same narrow refusal is logged.
const refusalLogInterval = time.Hour

// logNarrowRefusal logs err if it is a narrow refusal, whose reason a client with a cached copy may never show.
func (o *upstreamClient) logNarrowRefusal(err error) {
	if !isNarrowRefusal(err) {
		return
	}
	summary := SummarizeError(err)
	if _, isLogged := o.loggedRefusals.Get(summary); !isLogged {
		o.loggedRefusals.Put(summary, struct{}{}, refusalLogInterval)
		o.m.Log.Warn("an upstream refuses an image or an operation", "upstream", o.u.Host, "error", err)
	}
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
