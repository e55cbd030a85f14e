package upstream

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// errHelperFailed is wrapped if the credential helper gave no account.
var errHelperFailed = errors.New("no account")

// IsAccountFailure reports whether a request that failed with err might succeed without the account:
// it was denied, or the credential helper failed.
func IsAccountFailure(err error) bool {
	return errors.Is(err, oci.ErrDenied) || errors.Is(err, errHelperFailed)
}

// doWithAnonymousFallback sends q with the configured account. If the account fails, it repeats q with
// Config.Anonymous, so that public images stay available when a password stops working.
func (r *Registry) doWithAnonymousFallback(ctx context.Context, q request) (*http.Response, error) {
	resp, err := r.doWithRateLimitRetries(ctx, q)
	r.recordLoginResult(err)
	anonymous := r.cfg.Anonymous
	if anonymous == nil || !IsAccountFailure(err) || q.repository == catalogRepository { // an anonymous catalog omits repositories
		return resp, err
	}
	resp, anonymousErr := anonymous.doWithRateLimitRetries(ctx, q)
	switch {
	case anonymousErr == nil:
		anonymous.authCache.update(q.repository, func(g *repoAuth) { g.isPublic = true })
	case errors.Is(anonymousErr, oci.ErrDenied):
		return nil, err
	case !anonymous.authCache.get(q.repository).isPublic: // a 404 may only hide a private repository
		return nil, err
	}
	return resp, anonymousErr
}

// recordLoginResult updates loginRefusedAt from the result of an authenticated request. A refused login sets
// the time, and a success or a 404 clears it.
func (r *Registry) recordLoginResult(err error) {
	switch {
	case err == nil, statusCode(err) == http.StatusNotFound:
		r.loginRefusedAt.Store(nil)
	case IsRefusedLogin(err) && !errors.Is(err, errAccountRequired):
		now := time.Now()
		r.loginRefusedAt.Store(&now)
	}
}

// LoginRefusedAt returns when the registry last refused the password, or the zero time if it has
// accepted the account since. Requests that succeed through Config.Anonymous do not hide the refusal.
func (r *Registry) LoginRefusedAt() time.Time {
	if at := r.loginRefusedAt.Load(); at != nil {
		return *at
	}
	return time.Time{}
}
