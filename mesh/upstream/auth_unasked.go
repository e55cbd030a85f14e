package upstream

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Some registries answer an anonymous request without a challenge, and show it less than an account sees:
// Quay, zot and a mesh list only public repositories, and others answer 404 for a private one. So a client
// with an account discards such an answer, logs in, and asks again. It does not begin with /v2/, because a
// repository's own challenge may differ from that one, or be the only one.

// noAccountTTL is how long anonymous answers count after a credential helper has had no account.
const noAccountTTL = time.Minute

// hasAccount reports whether this client, or the one behind Config.Tokens, is configured to log in.
func (r *Registry) hasAccount() bool {
	return r.cfg.Password != "" || r.cfg.Helper != "" || r.cfg.Anonymous != nil
}

// mayDifferWithAccount reports whether resp, the answer to the anonymous request q, has no challenge
// although the account might get another answer.
func (r *Registry) mayDifferWithAccount(resp *http.Response, q request) bool {
	if !r.hasAccount() || !r.transport.isRegistryURL(resp.Request.URL) || time.Now().Before(r.authCache.get(q.repository).anonymousUntil) {
		return false
	}
	switch resp.StatusCode {
	case http.StatusOK, http.StatusNotModified:
		return q.kind != "blobs" // a blob is the same for everyone
	case http.StatusForbidden:
		return isRefusalResponse(resp)
	}
	return resp.StatusCode == http.StatusNotFound
}

// loginUnasked returns the token with which to repeat q, whose anonymous attempt got status. The token is
// empty if an anonymous answer must do, which is never so for the catalog.
func (r *Registry) loginUnasked(ctx context.Context, q request, status int) (token Token, err error) {
	if r.cfg.Tokens == nil {
		err = r.storeUnaskedChallenge(ctx, q.repository)
	}
	if err == nil {
		token, err = r.Token(ctx, q.repository, "")
	}
	switch {
	case q.repository == catalogRepository:
	case err == nil && token.Value == "":
		r.authCache.update(q.repository, func(g *repoAuth) { g.anonymousUntil = time.Now().Add(noAccountTTL) })
	case err != nil && status == http.StatusOK && !IsAccountFailure(err): // public images outlast an outage of the token server
		return Token{}, nil
	}
	return token, err
}

// storeUnaskedChallenge caches the challenge of /v2/ for a repository that has sent none. If /v2/ has none
// either, as at zot, the registry gets Basic authentication.
func (r *Registry) storeUnaskedChallenge(ctx context.Context, repository string) error {
	c, err := r.fetchRootChallenge(ctx)
	if err != nil {
		return err
	}
	c.scheme = cmp.Or(c.scheme, "basic")
	r.authCache.update(repository, func(g *repoAuth) { g.challenge, g.isUnasked = c, true })
	return nil
}

// fetchRootChallenge returns the challenge of /v2/, or the zero value. It ignores that of another host
// behind a redirect, whose token server must not get the password.
func (r *Registry) fetchRootChallenge(ctx context.Context) (c challenge, err error) {
	resp, err := r.getRoot(ctx, "")
	if err != nil {
		return c, err
	}
	if r.transport.isRegistryURL(resp.Request.URL) {
		c, _ = selectChallenge(resp.Header)
	}
	return c, nil
}

// anonymousCatalogError refuses to list repositories without the configured account.
func (r *Registry) anonymousCatalogError() error {
	return oci.ErrDenied.Because("there is no password for %s, and an anonymous list may lack its private repositories; supply one, or configure no account", r.credentials.server).Wrap(errAccountRequired)
}
