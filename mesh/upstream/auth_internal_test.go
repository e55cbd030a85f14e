package upstream

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

// newIdleClient returns a client for tests that send no request.
func newIdleClient(t *testing.T, cfg Config) *Registry {
	t.Helper()
	r, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// Storage refuses a signed URL that comes with credentials, and must not see them.
func TestOnlyTheAPIGetsCredentialsAfterARedirect(t *testing.T) {
	r := newIdleClient(t, Config{URL: "https://a.invalid/base"})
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
		r := newIdleClient(t, Config{URL: c.registry})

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
		r := newIdleClient(t, Config{URL: "https://a.invalid", Username: "ann", Password: "secret"})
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

		if got := r.tokenForFirstAttempt(ctx, q); strings.HasPrefix(got.Value, "Basic ") != c.want {
			t.Errorf("%s: the first attempt has %q, want the password: %t", c.name, got.Value, c.want)
		}
	}
}

func TestTokenOfARedirectGoesOnlyToItsOrigin(t *testing.T) {
	r := newIdleClient(t, Config{URL: "https://a.invalid"})
	for repository, expires := range map[string]time.Time{"app": {}, "expired": time.Now().Add(-time.Second)} {
		r.authCache.update(repository, func(g *repoAuth) {
			g.redirect = redirectToken{origin: mustParseURL(t, "https://b.invalid/v2/"), token: Token{Value: "Bearer b", Expires: expires}}
		})
	}

	for _, c := range []struct{ repository, target, want string }{
		{repository: "app", target: "https://b.invalid/blob", want: "Bearer b"},
		{repository: "app", target: "https://c.invalid/blob"},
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
