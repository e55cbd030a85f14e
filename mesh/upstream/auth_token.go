package upstream

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Token authorises requests that read one repository.
type Token struct {
	// Value is the Authorization header. It is "Bearer …", or "Basic …" with the password itself
	// if the registry has no token server. It is empty if no authentication is needed.
	Value string `json:"value"`
	// Expires is when to renew the token, which is before the registry stops accepting it. It is
	// zero if no expiry is known.
	Expires time.Time `json:"expires"`
}

func (t Token) isFresh() bool {
	return t.Value != "" && (t.Expires.IsZero() || time.Now().Before(t.Expires))
}

// Tokens supplies tokens for pulling from a repository. A Registry that logs in implements it.
// Several clients can share one client's account and tokens if their Config.Tokens forwards to that
// client.
//
// The argument refused is the value of the last token that the registry rejected, or "". Token
// returns a different one, unless that value is a password which the registry still accepts.
type Tokens interface {
	Token(ctx context.Context, repository, refused string) (Token, error)
}

// defaultTokenTTL is the lifetime that the specification gives a token without expires_in.
const defaultTokenTTL = 60 * time.Second

// Limits on a token server's response.
const (
	maxTokenTTL      = 24 * time.Hour
	maxTokenResponse = 256 << 10
)

// maxCachedTokens is the most repositories whose tokens are cached.
const maxCachedTokens = 10_000

// repoAuth is the last challenge and the current token for one repository.
type repoAuth struct {
	challenge challenge
	token     Token
	isUnasked bool // the repository answers anonymous requests, and challenge is that of /v2/
	// needsMetadata is set once a challenge has asked for metadataAction. Later tokens keep it, so
	// that lists and pulls do not replace each other's token.
	needsMetadata  bool
	scopeName      string // the repository that sent the challenge, which differs after a redirect; may be empty
	redirect       redirectToken
	isPublic       bool      // this client, as a Config.Anonymous, has read the repository
	anonymousUntil time.Time // see noAccountTTL
}

// authCache stores a repoAuth for each repository. The key is never the scope in the challenge,
// because some registries send an example scope for /v2/, and others a wider scope than necessary.
type authCache struct {
	mu           sync.Mutex
	byRepository map[string]repoAuth
}

func (g *authCache) get(repository string) repoAuth {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.byRepository[repository]
}

func (g *authCache) update(repository string, change func(*repoAuth)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	auth, isCached := g.byRepository[repository]
	if g.byRepository == nil || (!isCached && len(g.byRepository) >= maxCachedTokens) {
		g.byRepository = map[string]repoAuth{} // clearing is cheap: each entry costs one request to restore
	}
	change(&auth)
	g.byRepository[repository] = auth
}

type foreignBasesKey struct{}

// WithForeignBases returns a context for a call of Delta that offers bases from other repositories. A
// mesh uses only bases that the request's credentials cover, and a token covers one repository. So the
// request carries the account itself, if Config has its password.
func WithForeignBases(ctx context.Context) context.Context {
	return context.WithValue(ctx, foreignBasesKey{}, true)
}

// tokenForFirstAttempt returns the token for the first attempt of q.
func (r *Registry) tokenForFirstAttempt(ctx context.Context, q request) Token {
	// Only a request to a mesh has a deltaHeader, and a mesh takes Basic authentication for its own accounts.
	if len(q.deltaHeader) > 0 && r.cfg.Password != "" && ctx.Value(foreignBasesKey{}) != nil && r.LoginRefusedAt().IsZero() && !r.isPasswordForTokenServer() {
		return Token{Value: credentials{user: r.cfg.Username, password: r.cfg.Password}.basicAuth()}
	}
	return r.currentToken(ctx, q.repository)
}

// passwordRetryInterval is how long requests go without the password after recordTokenFallback.
const passwordRetryInterval = time.Hour

// recordTokenFallback records the time if a request was refused with Basic authentication and then accepted
// with a Bearer token. This means that the account belongs to the upstream mesh's external token server, so
// every further Basic attempt would count at the mesh as a wrong password.
func (r *Registry) recordTokenFallback(first, accepted Token) {
	if strings.HasPrefix(first.Value, "Basic ") && strings.HasPrefix(accepted.Value, "Bearer ") {
		now := time.Now()
		r.tokenFallbackAt.Store(&now)
	}
}

func (r *Registry) isPasswordForTokenServer() bool {
	at := r.tokenFallbackAt.Load()
	return at != nil && time.Since(*at) < passwordRetryInterval
}

// currentToken returns the cached token for a repository. It renews a token that is about to
// expire. If that fails, it returns the old one, which the registry may still accept.
func (r *Registry) currentToken(ctx context.Context, repository string) Token {
	token := r.authCache.get(repository).token
	if token.Value == "" && r.cfg.SendsPasswordFirst {
		return Token{Value: credentials{user: r.cfg.Username, password: r.cfg.Password}.basicAuth()}
	}
	if token.Value == "" || token.isFresh() {
		return token
	}
	if other, err := r.Token(ctx, repository, token.Value); err == nil {
		return other
	}
	return token
}

// Token implements Tokens. It returns the cached token for a repository, or a new one if that has
// expired or was refused. Concurrent calls share one request to the token server.
func (r *Registry) Token(ctx context.Context, repository, refused string) (Token, error) {
	repository, err := r.normalizeRepository(repository)
	if err != nil {
		return Token{}, err
	}
	token, isShared, err := r.renewToken(ctx, repository, refused)
	if err == nil && isShared && refused != "" && token.Value == refused {
		// This call shared a renewal with a caller that did not know about the refusal.
		token, _, err = r.renewToken(ctx, repository, refused)
	}
	if err != nil {
		r.recordLoginResult(err)
	}
	return token, err
}

func (r *Registry) renewToken(ctx context.Context, repository, refused string) (token Token, isShared bool, err error) {
	isShared = true
	token, err = r.renewals.do(ctx, repository, func() (Token, error) {
		isShared = false
		known := r.authCache.get(repository)
		if known.token.isFresh() && known.token.Value != refused {
			return known.token, nil
		}
		var token Token
		var err error
		if r.cfg.Tokens != nil {
			token, err = r.cfg.Tokens.Token(ctx, repository, refused)
		} else {
			token, err = r.login(ctx, repository, refused)
		}
		if err != nil {
			return Token{}, err
		}
		r.authCache.update(repository, func(g *repoAuth) { g.token = token })
		return token, nil
	})
	return token, isShared, err
}

// login obtains a new token by following the registry's last challenge.
func (r *Registry) login(ctx context.Context, repository, refused string) (Token, error) {
	c := r.authCache.get(repository).challenge
	if r.cfg.UsesOwnTokenEndpoint {
		c = challenge{scheme: "bearer", realm: r.base.JoinPath("token").String()}
	}
	if c.scheme == "" {
		// Another client needs a token before this one has seen a challenge.
		open, err := r.probeChallenge(ctx, repository)
		if err != nil || open {
			return Token{}, err
		}
		c = r.authCache.get(repository).challenge
	}
	if c.scheme == "basic" {
		return r.loginWithPassword(ctx, repository, refused)
	}
	return r.loginAtTokenServer(ctx, repository, c)
}

// loginWithPassword returns the token for a registry that takes Basic authentication.
func (r *Registry) loginWithPassword(ctx context.Context, repository, refused string) (Token, error) {
	creds, err := r.credentials.get(ctx, func(l credentials) bool { return l.basicAuth() == refused })
	if errors.Is(err, errPasswordRefused) { // there is no other password, but this one may only lack a permission
		isRefused, err := r.isRefusedAtRoot(ctx, refused)
		if err != nil {
			return Token{}, err
		}
		if !isRefused {
			return Token{Value: refused}, nil
		}
	}
	staysAnonymous := err == nil && r.authCache.get(repository).isUnasked && (creds == credentials{} || creds.user == refreshTokenUser)
	switch {
	case staysAnonymous && repository == catalogRepository:
		return Token{}, r.anonymousCatalogError()
	case staysAnonymous:
		return Token{}, nil
	case err == nil && creds == credentials{} && r.cfg.Helper != "":
		err = errHelperEmpty
	case err == nil && creds == credentials{}:
		err = errAccountRequired
	}
	if err != nil {
		return Token{}, r.credentialsError(err)
	}
	return Token{Value: creds.basicAuth()}, nil
}

// loginAtTokenServer returns a token from the server that c names.
func (r *Registry) loginAtTokenServer(ctx context.Context, repository string, c challenge) (Token, error) {
	creds, err := r.credentials.get(ctx, func(l credentials) bool { return r.credentials.isLockedOut(l, repository) })
	if err != nil {
		return Token{}, r.credentialsError(err)
	}
	if repository == catalogRepository && r.hasAccount() && creds == (credentials{}) {
		return Token{}, r.anonymousCatalogError()
	}
	known := r.authCache.get(repository)
	scope := tokenScope(cmp.Or(known.scopeName, r.remoteName(repository)), known.needsMetadata)
	token, err := r.fetchToken(ctx, c, scope, creds)
	switch {
	case IsRefusedLogin(err):
		r.credentials.lockOut(creds, repository)
	case err == nil && creds != (credentials{}):
		r.credentials.hasSucceeded.Store(true)
	}
	switch statusCode(err) {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusBadRequest:
		// The helper's password may have expired, so ask the helper for a new one.
		other, helperErr := r.credentials.get(ctx, func(l credentials) bool { return l == creds })
		if helperErr == nil {
			return r.fetchToken(ctx, c, scope, other)
		}
		if !errors.Is(helperErr, errPasswordRefused) {
			return Token{}, r.credentialsError(helperErr)
		}
	}
	return token, err
}

// credentialsError converts a failure to obtain usable credentials into an oci error.
func (r *Registry) credentialsError(err error) error {
	if errors.Is(err, errAccountRequired) || errors.Is(err, errPasswordRefused) {
		return oci.ErrDenied.Because("%s requires another account", r.cfg.Host).Wrap(err)
	}
	failure := "fails"
	if errors.Is(err, errHelperEmpty) {
		failure = "fails, or has no credentials"
	}
	return oci.ErrUnavailable.Because("the credential helper for %s %s", r.cfg.Host, failure).Wrap(fmt.Errorf("%w: %w", errHelperFailed, err))
}

// probeChallenge makes the registry send its challenge, with a request that does not count as a
// pull. It reports whether the repository needs no authentication.
func (r *Registry) probeChallenge(ctx context.Context, repository string) (isPublic bool, err error) {
	q, err := r.newRequest(repository, "tags", "list", oci.ErrNameUnknown)
	if err != nil {
		return false, err
	}
	if err := r.budget.checkRetryAfter(r.cfg.Host); err != nil {
		return false, err
	}
	q.url.RawQuery = "n=1"
	resp, err := r.sendWithRedirects(ctx, q, "")
	if err != nil {
		return false, r.unreachableError(err)
	}
	if r.mayDifferWithAccount(resp, q) {
		drainAndClose(resp)
		return false, r.storeUnaskedChallenge(ctx, repository)
	}
	if resp.StatusCode != http.StatusUnauthorized {
		resp, err = r.checkResponse(resp, q)
		if err == nil {
			drainAndClose(resp)
		}
		return err == nil, err
	}
	drainAndClose(resp)
	return false, r.storeChallenge(ctx, repository, resp)
}

// storeChallenge caches the challenge of a 401 response. If the response has no challenge, or is from
// another host behind a redirect, it takes that of /v2/.
func (r *Registry) storeChallenge(ctx context.Context, repository string, resp *http.Response) (err error) {
	c, ok := selectChallenge(resp.Header)
	if !ok || !r.transport.isRegistryURL(resp.Request.URL) {
		if c, err = r.fetchRootChallenge(ctx); err != nil {
			return err
		} else if c.scheme == "" {
			return oci.ErrDenied.Because("%s does not say how to log in", r.cfg.Host)
		}
	}
	name, actions := c.firstRepository()
	if oci.CheckName(name) != nil || !strings.HasSuffix(path.Dir(path.Dir(resp.Request.URL.Path)), "/v2/"+name) {
		name = "" // a challenge cannot ask for another repository than the one that has sent it
	}
	r.authCache.update(repository, func(g *repoAuth) {
		g.scopeName = name
		g.challenge, g.isUnasked, g.needsMetadata = c, false, g.needsMetadata || slices.Contains(actions, metadataAction)
	})
	return nil
}

// fetchToken requests a token for a scope. The token server may be on another
// host. It is the only host besides the registry that receives the password.
func (r *Registry) fetchToken(ctx context.Context, c challenge, scope string, creds credentials) (Token, error) {
	resp, err := r.sendTokenRequest(ctx, c, scope, creds)
	if err == nil && r.mayRefuseOnlyScope(resp, scope, creds) {
		drainAndClose(resp)
		resp, err = r.sendTokenRequest(ctx, c, "", creds)
	}
	if err != nil {
		return Token{}, err
	}
	if resp.StatusCode != http.StatusOK {
		drainAndClose(resp)
		return Token{}, r.tokenServerError(resp)
	}
	body, err := readBody(resp, maxTokenResponse)
	if err != nil {
		return Token{}, oci.ErrUnavailable.Because("the token server of %s cannot be reached", r.cfg.Host).Wrap(errors.Join(errNoResponse, err))
	}
	token, err := parseToken(body, time.Now())
	if err != nil {
		return Token{}, oci.ErrUnavailable.Because("the token server of %s gives no token", r.cfg.Host).Wrap(err)
	}
	return token, nil
}

// mayRefuseOnlyScope reports whether a token server that has answered resp may grant a token without a scope.
// Quay answers the catalog's scope with 400, and lists for such a token. Others answer 401 for a scope that
// the account lacks, which must not count as a wrong password. A password that has never worked is not
// repeated for each repository, because registries lock out accounts that keep failing.
func (r *Registry) mayRefuseOnlyScope(resp *http.Response, scope string, creds credentials) bool {
	if resp.StatusCode == http.StatusUnauthorized && creds != (credentials{}) {
		return scope == catalogScope || r.credentials.hasSucceeded.Load()
	}
	return resp.StatusCode == http.StatusBadRequest && scope == catalogScope
}

// sendTokenRequest returns the token server's response. It follows redirects only within that
// server's origin, because no other must receive the password.
func (r *Registry) sendTokenRequest(ctx context.Context, c challenge, scope string, creds credentials) (*http.Response, error) {
	for redirects := 0; ; redirects++ {
		req, err := r.newTokenRequest(ctx, c, scope, creds)
		if err != nil {
			return nil, err
		}
		resp, err := r.transport.sendToTokenServer(req)
		if err == nil {
			resp, err = rejectOwnMesh(resp)
		}
		if err != nil {
			return nil, oci.ErrUnavailable.Because("the token server of %s cannot be reached%s", r.cfg.Host, connectionHint(err)).Wrap(errors.Join(errNoResponse, err))
		}
		next, err := resp.Location()
		if resp.StatusCode/100 != 3 || err != nil || redirects == maxRedirects {
			return resp, nil
		}
		upgradeToHTTPS(req.URL, next)
		if !isSameOrigin(req.URL, next) {
			return resp, nil
		}
		drainAndClose(resp)
		c.realm = next.String()
	}
}

// tokenServerError converts a token server's response that is not 200 into an error.
func (r *Registry) tokenServerError(resp *http.Response) error {
	_, _, hasPassword := resp.Request.BasicAuth()
	a := &statusError{status: resp.StatusCode, isTokenServer: true, retryAt: ParseRetryAfter(resp.Header, time.Now())}
	if isRefusalResponse(resp) {
		a.refused = refusedRepository
		if a.status == http.StatusUnauthorized && (hasPassword || resp.Request.Method == http.MethodPost) {
			a.refused = refusedLogin
		}
	}
	switch {
	case a.status == http.StatusTooManyRequests || !a.retryAt.IsZero():
		return oci.ErrTooManyRequests.Because("the token server of %s is rate-limiting or overloaded", r.cfg.Host).After(time.Until(a.retryAt)).Wrap(a)
	case a.status == http.StatusForbidden: // GitHub's answer for a repository that does not exist
		return oci.ErrDenied.Because("%s does not have the repository, or not for this account", r.cfg.Host).Wrap(a)
	case a.status == http.StatusUnauthorized:
		return oci.ErrDenied.Because("the token server of %s refuses this account", r.cfg.Host).Wrap(a)
	}
	return oci.ErrUnavailable.Because("the token server of %s answered %d", r.cfg.Host, a.status).Wrap(a)
}

// newTokenRequest builds a GET with Basic authentication, which all token servers accept, or a POST
// if the password is a refresh token.
func (r *Registry) newTokenRequest(ctx context.Context, c challenge, scope string, creds credentials) (*http.Request, error) {
	u, err := url.Parse(c.realm)
	if err != nil || u.Host == "" || u.User != nil || (u.Scheme != "https" && u.Scheme != "http") {
		return nil, oci.ErrUnavailable.Because("%s names a token server that has no address", r.cfg.Host)
	}
	upgradeToHTTPS(r.base, u)
	if r.base.Scheme == "https" && u.Scheme != "https" {
		return nil, oci.ErrUnavailable.Because("%s names a token server without TLS", r.cfg.Host)
	}
	form := u.Query()
	if scope != "" {
		form.Set("scope", scope)
	}
	if c.service != "" {
		form.Set("service", c.service)
	}
	if creds.user == refreshTokenUser {
		form.Set("grant_type", "refresh_token")
		form.Set("client_id", "flotilla")
		form.Set("refresh_token", creds.password)
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), strings.NewReader(form.Encode()))
		if err != nil {
			return nil, err
		}
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.setClientHeaders(req)
		return req, nil
	}
	u.RawQuery = form.Encode()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, err
	}
	r.setClientHeaders(req)
	if creds != (credentials{}) {
		req.SetBasicAuth(creds.user, creds.password)
	}
	return req, nil
}

// parseToken parses a token server's response that arrived at now. The token expires after three
// quarters of its lifetime, so that it is renewed in time.
func parseToken(body []byte, now time.Time) (Token, error) {
	var a struct {
		Token       string      `json:"token"`
		AccessToken string      `json:"access_token"`
		ExpiresIn   json.Number `json:"expires_in"`
	}
	if err := json.Unmarshal(body, &a); err != nil {
		return Token{}, err
	}
	if a.Token == "" {
		a.Token = a.AccessToken
	}
	if a.Token == "" {
		return Token{}, errors.New("neither token nor access_token")
	}
	ttl := defaultTokenTTL
	if seconds, err := a.ExpiresIn.Float64(); err == nil && seconds > 0 {
		ttl = time.Duration(min(seconds, maxTokenTTL.Seconds()) * float64(time.Second))
	}
	return Token{Value: "Bearer " + a.Token, Expires: now.Add(ttl * 3 / 4)}, nil
}
