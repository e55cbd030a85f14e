package upstream

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Some hosts redirect every request to another registry, which demands a token of its own. That
// token is always anonymous, because the account belongs to the host that the operator named.

// redirectToken is an anonymous token for the registry that a repository's requests are redirected to.
type redirectToken struct {
	origin *url.URL // the only origin that receives the token; nil if there is none
	token  Token
}

// redirectChallenge returns the Bearer challenge of a 401 from a host other than the registry.
func (r *Registry) redirectChallenge(resp *http.Response) (challenge, bool) {
	if resp.StatusCode != http.StatusUnauthorized || r.transport.isRegistryURL(resp.Request.URL) {
		return challenge{}, false
	}
	c, _ := selectChallenge(resp.Header)
	return c, c.scheme == "bearer"
}

// renewRedirectToken gets the token that the host of u demands. The repository may have another
// name there, which the challenge states.
func (r *Registry) renewRedirectToken(ctx context.Context, repository string, u *url.URL, c challenge) error {
	name, _ := c.firstRepository()
	if oci.CheckName(name) != nil {
		name = r.remoteName(repository)
	}
	token, err := r.fetchToken(ctx, c, tokenScope(name, false), credentials{})
	if err != nil { // not ErrDenied, which would count as a refusal of the account
		return oci.ErrUnavailable.Because("%s redirects to a registry that gives no anonymous token", r.cfg.Host).Wrap(errors.Join(errOtherHost, errors.New(err.Error())))
	}
	r.authCache.update(repository, func(g *repoAuth) { g.redirect = redirectToken{u, token} })
	return nil
}

// redirectTokenFor returns the Authorization header for a redirect to u, or "".
func (r *Registry) redirectTokenFor(repository string, u *url.URL) string {
	known := r.authCache.get(repository).redirect
	if known.origin == nil || !isSameOrigin(known.origin, u) || !known.token.isFresh() {
		return ""
	}
	return known.token.Value
}
