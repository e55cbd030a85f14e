package upstream

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// passwordOfAnn is the Authorization header for the user ann with the password secret.
const passwordOfAnn = "Basic YW5uOnNlY3JldA=="

// newOfflineClient returns a client that opens no socket.
func newOfflineClient(t *testing.T, cfg Config) *Registry {
	t.Helper()
	cfg.Network = network.New(pretendingStack{})
	r, err := newRegistry(cfg, http.ProxyURL(nil))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// Storage refuses a signed URL that comes with credentials, and must not see them.
func TestOnlyTheAPIGetsCredentialsAfterARedirect(t *testing.T) {
	r := newOfflineClient(t, Config{URL: "https://a.invalid/base"})
	q := request{url: mustParseURL(t, "https://a.invalid/base/v2/app/tags/list?n=1"), kind: "tags"}
	for target, want := range map[string]bool{
		"/base/v2/other/manifests/v1":          true,
		"/api/local/v2/app/tags/list?n=1":      true,
		"/api/local/v2/app/tags/list?signed=1": false,
		"/api/local/v2/app/files/list?n=1":     false,
		"/api/local/v2/app/tags/other?n=1":     false,
		"/storage/app/tags/list?n=1":           false,
		"/v2/other/manifests/v1":               false,
		"/base/v2/../storage":                  false,
	} {
		if got := r.isAPIPath(mustParseURL(t, target), q); got != want {
			t.Errorf("a redirect to %s gets credentials: %t, want %t", target, got, want)
		}
	}
}

func TestPasswordGoesOnlyToAWellFormedTokenServer(t *testing.T) {
	for _, c := range []struct {
		registry, realm string
		want            string // empty if the realm is refused
	}{
		{registry: "https://a.invalid", realm: "https://b.invalid/token?x=y", want: "https://b.invalid/token?scope=s&service=a&x=y"},
		{registry: "https://a.invalid", realm: "http://a.invalid/token", want: "https://a.invalid/token?scope=s&service=a"},
		{registry: "http://a.invalid", realm: "http://b.invalid/token", want: "http://b.invalid/token?scope=s&service=a"},
		{registry: "https://a.invalid", realm: "http://b.invalid/token"},
		{registry: "http://a.invalid", realm: "ftp://b.invalid/token"},
		{registry: "https://a.invalid", realm: "https://bob@b.invalid/token"},
		{registry: "https://a.invalid", realm: "https:/token"},
		{registry: "https://a.invalid", realm: "https://b.invalid/%"},
	} {
		r := newOfflineClient(t, Config{URL: c.registry})

		got := ""
		req, err := r.newTokenRequest(t.Context(), challenge{realm: c.realm, service: "a"}, "s", credentials{user: "ann", password: "secret"})
		if err == nil {
			got = req.URL.String()
		}
		if got != c.want {
			t.Errorf("%s names the token server %s: the password goes to %q (%v), want %q", c.registry, c.realm, got, err, c.want)
		}
	}
}

func TestPasswordReplacesTheTokenOnlyForForeignBases(t *testing.T) {
	for _, c := range []struct {
		name                                         string
		hasNoOffer, hasOwnBases, hasNoPassword, want bool
		refusedAgo, tokenFallbackAgo                 time.Duration
	}{
		{name: "an offer of foreign bases", want: true},
		{name: "no offer", hasNoOffer: true},
		{name: "bases of the same repository", hasOwnBases: true},
		{name: "no password", hasNoPassword: true},
		{name: "a refused password", refusedAgo: time.Second},
		{name: "the password of a token server", tokenFallbackAgo: time.Second},
		{name: "the same, long ago", tokenFallbackAgo: 2 * passwordRetryInterval, want: true},
	} {
		r := newOfflineClient(t, Config{URL: "https://a.invalid", Username: "ann", Password: "secret"})
		ctx := WithForeignBases(t.Context())
		q := request{deltaHeader: http.Header{"A-Im": {"delta"}}}
		switch {
		case c.hasNoOffer:
			q.deltaHeader = nil
		case c.hasOwnBases:
			ctx = t.Context()
		case c.hasNoPassword:
			r.cfg.Password = ""
		case c.refusedAgo > 0:
			r.loginRefusedAt.Store(new(time.Now().Add(-c.refusedAgo)))
		case c.tokenFallbackAgo > 0:
			r.tokenFallbackAt.Store(new(time.Now().Add(-c.tokenFallbackAgo)))
		}

		if got := r.tokenForFirstAttempt(ctx, q); (got.Value == passwordOfAnn) != c.want || (got.Value != "") != c.want {
			t.Errorf("%s: the first attempt has %q, want the password: %t", c.name, got.Value, c.want)
		}
	}
}

func TestTokenOfARedirectGoesOnlyToItsOrigin(t *testing.T) {
	r := newOfflineClient(t, Config{URL: "https://a.invalid"})
	for repository, expires := range map[string]time.Time{"app": {}, "expired": time.Now().Add(-time.Second)} {
		r.authCache.update(repository, func(g *repoAuth) {
			g.redirect = redirectToken{origin: mustParseURL(t, "https://b.invalid/v2/"), token: Token{Value: "Bearer b", Expires: expires}}
		})
	}

	for _, c := range []struct{ repository, target, want string }{
		{repository: "app", target: "https://b.invalid/blob", want: "Bearer b"},
		{repository: "app", target: "https://c.invalid/blob"},
		{repository: "app", target: "https://b.invalid:8443/blob"},
		{repository: "app", target: "http://b.invalid/blob"},
		{repository: "other", target: "https://b.invalid/blob"},
		{repository: "expired", target: "https://b.invalid/blob"},
	} {
		if got := r.redirectTokenFor(c.repository, mustParseURL(t, c.target)); got != c.want {
			t.Errorf("a redirect of %s to %s gets the token %q, want %q", c.repository, c.target, got, c.want)
		}
	}
}

func TestLockoutCoversOnlyTheRefusedPassword(t *testing.T) {
	refused := credentials{user: "ann", password: "old"}
	for _, c := range []struct {
		name, password, repository   string
		hasSucceeded, hasEnded, want bool
	}{
		{name: "the same repository", password: "old", repository: "app", hasSucceeded: true, want: true},
		{name: "another repository, before any login", password: "old", repository: "other", want: true},
		{name: "another repository, after a login", password: "old", repository: "other", hasSucceeded: true},
		{name: "another password", password: "new", repository: "app"},
		{name: "after the lockout", password: "old", repository: "app", hasEnded: true},
	} {
		var source credentialSource
		source.hasSucceeded.Store(c.hasSucceeded)
		source.lockOut(refused, "app")
		if c.hasEnded {
			source.lockout.Load().until = time.Now().Add(-time.Second)
		}

		if got := source.isLockedOut(credentials{user: "ann", password: c.password}, c.repository); got != c.want {
			t.Errorf("%s: locked out is %t, want %t", c.name, got, c.want)
		}
	}
}

// answer is one response of a scriptedRegistry. Its body is a token.
type answer struct {
	status int
	header string // NAME: VALUE
}

// scriptedRegistry is https://a.invalid, for the account ann. It gives its answers in order, and repeats the last.
type scriptedRegistry struct {
	*Registry
	answers    []answer
	requests   []*http.Request
	openBodies int
}

func newScriptedRegistry(t *testing.T, answers ...answer) *scriptedRegistry {
	s := &scriptedRegistry{answers: answers}
	s.Registry = newOfflineClient(t, Config{URL: "https://a.invalid", Username: "ann", Password: "secret", Mesh: "own", Borrowed: s})
	t.Cleanup(func() {
		if s.openBodies != 0 {
			t.Errorf("the answers %v have left %d bodies open, want none", answers, s.openBodies)
		}
	})
	return s
}

func (s *scriptedRegistry) RoundTrip(req *http.Request) (*http.Response, error) {
	a := s.answers[min(len(s.requests), len(s.answers)-1)]
	s.requests = append(s.requests, req)
	s.openBodies++

	body := &releasingBody{ReadCloser: io.NopCloser(strings.NewReader(`{"token":"t"}`)), release: sync.OnceFunc(func() { s.openBodies-- })}
	resp := &http.Response{StatusCode: a.status, Header: http.Header{}, Body: body, ContentLength: -1, Request: req}
	if name, value, ok := strings.Cut(a.header, ": "); ok {
		resp.Header.Set(name, value)
	}
	return resp, nil
}

// describeLastRequest returns the method and the URL, and whether the password came with them.
func (s *scriptedRegistry) describeLastRequest() string {
	req := s.requests[len(s.requests)-1]
	if req.Header.Get("Authorization") == passwordOfAnn {
		return req.Method + " " + req.URL.String() + " with the password"
	}
	return req.Method + " " + req.URL.String()
}

func TestWhichRedirectsAreFollowed(t *testing.T) {
	const first = "HEAD https://a.invalid/v2/ with the password"
	ok := answer{status: 200}
	for _, c := range []struct {
		name     string
		answers  []answer
		wantLast string
		wantErr  string
	}{
		{name: "a success with a location", answers: []answer{{status: 200, header: "Location: /other"}}, wantLast: first},
		{name: "no location", answers: []answer{{status: 302}}, wantLast: first},
		{name: "the own host without TLS", answers: []answer{{status: 302, header: "Location: http://a.invalid/blob"}, ok}, wantLast: "HEAD https://a.invalid/blob"},
		{name: "a login in the location", answers: []answer{{status: 302, header: "Location: https://bob:pw@a.invalid/blob"}, ok}, wantLast: "HEAD https://a.invalid/blob"},
		{name: "a challenge", answers: []answer{{status: 302, header: "Location: /blob"}, {status: 401}, ok}, wantLast: "HEAD https://a.invalid/blob with the password"},
		{name: "a circle", answers: []answer{{status: 302, header: "Location: /v2/"}}, wantLast: first, wantErr: "redirects"},
		{name: "storage that is down", answers: []answer{{status: 302, header: "Location: https://192.0.2.2/"}}, wantLast: first, wantErr: "would dial"},
		{name: "this mesh", answers: []answer{{status: 409, header: oci.OwnMeshHeader + ": true"}}, wantLast: first, wantErr: "this mesh itself"},
	} {
		s := newScriptedRegistry(t, c.answers...)

		failure := ""
		resp, err := s.sendWithRedirects(t.Context(), request{method: http.MethodHead, url: mustParseURL(t, "https://a.invalid/v2/")}, passwordOfAnn)
		if err != nil {
			failure = err.Error()
		} else {
			drainAndClose(resp)
		}
		if got := s.describeLastRequest(); got != c.wantLast || !strings.Contains(failure, c.wantErr) || (failure == "") != (c.wantErr == "") {
			t.Errorf("%s: got %s and the error %q, want %s and %q", c.name, got, failure, c.wantLast, c.wantErr)
		}
	}
}

func TestWhichRedirectsOfATokenServerAreFollowed(t *testing.T) {
	for _, c := range []struct {
		name     string
		answers  []answer
		wantPath string
		wantErr  error
	}{
		{name: "a token with a location", answers: []answer{{status: 200, header: "Location: /other"}}, wantPath: "/token"},
		{name: "no location", answers: []answer{{status: 302}}, wantPath: "/token", wantErr: oci.ErrUnavailable},
		{name: "the own host without TLS", answers: []answer{{status: 302, header: "Location: http://a.invalid/new"}, {status: 200}}, wantPath: "/new"},
		{name: "a circle", answers: []answer{{status: 302, header: "Location: /token"}}, wantPath: "/token", wantErr: oci.ErrUnavailable},
		{name: "this mesh", answers: []answer{{status: 200, header: oci.OwnMeshHeader + ": true"}}, wantPath: "/token", wantErr: errOwnMesh},
	} {
		s := newScriptedRegistry(t, c.answers...)

		_, err := s.fetchToken(t.Context(), challenge{realm: "https://a.invalid/token"}, "", credentials{user: "ann", password: "secret"})
		want := "GET https://a.invalid" + c.wantPath + " with the password"
		if got := s.describeLastRequest(); got != want || !errors.Is(err, c.wantErr) {
			t.Errorf("%s: got %s and %v, want %s and %v", c.name, got, err, want, c.wantErr)
		}
	}
}

func TestRegistryBehindARedirectGetsOnlyAnAnonymousLogin(t *testing.T) {
	other := mustParseURL(t, "https://b.invalid/v2/")
	s := newScriptedRegistry(t, answer{status: 401})
	for status, want := range map[int]bool{401: true, 200: false} {
		resp := &http.Response{StatusCode: status, Header: http.Header{"Www-Authenticate": {`Bearer realm="x"`}}, Request: &http.Request{URL: other}}
		if _, got := s.redirectChallenge(resp); got != want {
			t.Errorf("a challenge beside the status %d is answered: %t, want %t", status, got, want)
		}
	}

	// The challenge names no repository, and the refusal says nothing about the account.
	err := s.renewRedirectToken(t.Context(), "app", other, challenge{realm: "https://a.invalid/token"})
	if !errors.Is(err, errOtherHost) || errors.Is(err, oci.ErrDenied) {
		t.Errorf("a refused anonymous token: got %v, want the failure of another host, and no denial", err)
	}
	if got, want := s.describeLastRequest(), "GET https://a.invalid/token?scope=repository%3Aapp%3Apull"; got != want {
		t.Errorf("the login is %s, want %s", got, want)
	}
}

func TestWhatALaterChallengeReplaces(t *testing.T) {
	s := newScriptedRegistry(t, answer{status: 200})
	s.authCache.update("app", func(g *repoAuth) { *g = repoAuth{isUnasked: true, needsMetadata: true} })
	resp := &http.Response{Header: http.Header{}, Request: &http.Request{URL: mustParseURL(t, "https://a.invalid/v2/App/tags/list")}}
	if err := s.storeChallenge(t.Context(), "app", resp); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("no challenge here or at /v2/: got %v, want %v", err, oci.ErrDenied)
	}

	resp.Header.Set("WWW-Authenticate", `Bearer realm="x",scope="repository:App:pull"`)
	err := s.storeChallenge(t.Context(), "app", resp)
	if got := s.authCache.get("app"); err != nil || got.isUnasked || !got.needsMetadata || got.scopeName != "" {
		t.Errorf("a challenge for a malformed name: got %+v and %v, want it asked for, with the former actions and without that name", got, err)
	}
}

func TestRefreshTokenRequestNamesItsClientAndItsMeshes(t *testing.T) {
	r := newOfflineClient(t, Config{URL: "https://a.invalid", Mesh: "own"})
	ctx := oci.WithPassed(t.Context(), []string{"site"})

	req, err := r.newTokenRequest(ctx, challenge{realm: "https://b.invalid"}, "", credentials{user: refreshTokenUser, password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	if client, passed := req.FormValue("client_id"), req.Header.Get(oci.PassedHeader); client != "flotilla" || passed != "site, own" {
		t.Errorf("got the client %q and the meshes %q, want flotilla and site, own", client, passed)
	}
}

func TestHelperIsAskedForDockerHubByTheKeyOfDockerLogin(t *testing.T) {
	for host, want := range map[string]string{"registry-1.docker.io": "https://index.docker.io/v1/", "cache.example": "cache.example"} {
		if got := newCredentialSource(Config{Host: "docker.io", Helper: "pass"}, host).server; got != want {
			t.Errorf("for %s, the helper is asked for %s, want %s", host, got, want)
		}
	}
}

func TestRefreshTokenNeedsTLSLikeAPassword(t *testing.T) {
	r := newOfflineClient(t, Config{URL: "https://a.invalid"})

	req, err := r.newTokenRequest(t.Context(), challenge{realm: "http://b.invalid/token"}, "", credentials{user: refreshTokenUser, password: "secret"})
	if err == nil {
		t.Errorf("the refresh token goes to %s, want a refusal", req.URL)
	}
}

func TestRegistryBehindARedirectNeverGetsTheAccountsToken(t *testing.T) {
	other := mustParseURL(t, "https://b.invalid/v2/")
	s := newScriptedRegistry(t, answer{status: 200})
	s.authCache.update("app", func(g *repoAuth) { g.token = Token{Value: passwordOfAnn} })

	err := s.renewRedirectToken(t.Context(), "app", other, challenge{realm: "https://a.invalid/token"})
	if got := s.redirectTokenFor("app", other); err != nil || got != "Bearer t" {
		t.Errorf("after an anonymous login, the other registry gets %q (%v), want the token of that login", got, err)
	}
}

func TestChallengeNamesOnlyTheRepositoryThatSentIt(t *testing.T) {
	for name, want := range map[string]string{"team/app": "team/app", "app": "", "team": "", "other": ""} {
		r := newOfflineClient(t, Config{URL: "https://a.invalid"})
		resp := &http.Response{Header: http.Header{}, Request: &http.Request{URL: mustParseURL(t, "https://a.invalid/v2/team/app/tags/list")}}
		resp.Header.Set("WWW-Authenticate", `Bearer realm="x",scope="repository:`+name+`:pull"`)

		err := r.storeChallenge(t.Context(), "team/app", resp)
		if got := r.authCache.get("team/app").scopeName; err != nil || got != want {
			t.Errorf("team/app asks for a token for %s: got the scope %q and %v, want %q", name, got, err, want)
		}
	}
}
