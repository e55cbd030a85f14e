package web_test

import (
	"maps"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// login sends the form of the page for logins, with more headers.
func (b browser) login(name, password, to string, more map[string]string) reply {
	b.t.Helper()
	header := map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded"}
	maps.Copy(header, more)
	form := url.Values{"username": {name}, "password": {password}}
	return b.send(b.client, http.MethodPost, "/login?"+url.Values{"to": {to}}.Encode(), header, form.Encode())
}

// leads fails the test unless the answer sends the browser to the page.
func (a reply) leads(to string) reply {
	a.t.Helper()
	a.want(303)
	if a.header.Get("Location") != to {
		a.t.Fatalf("leads to %q, want %q", a.header.Get("Location"), to)
	}
	return a
}

// newGuarded is a registry with an administrator, root, and with ann, who sees team-a.
func newGuarded(t *testing.T) *registry {
	t.Helper()
	r := newRegistry(t, nil)
	r.operate(http.MethodPost, "accounts", map[string]any{"name": "root", "kind": "user", "password": "rootrootroot", "admin": true})
	r.addUser("ann")
	r.operate(http.MethodPut, "policy", map[string]any{"rules": []any{
		map[string]any{"who": []string{"ann"}, "repositories": []string{"team-a/**"}, "allow": []string{"pull", "list"}},
	}})
	r.pushImage("root", "team-a/api", "v1", "")
	r.pushImage("root", "team-b/secret", "v1", "")
	return r
}

func TestPagesShowWhatTheAccountMaySee(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		b := r.browser()
		for _, path := range []string{"/images", "/images/team-a/api", "/images/team-a/api:v1", "/images/nothing", "/pins"} {
			b.get(path).leads("/login?to=" + url.QueryEscape(path))
		}
		b.login("ann", "annannann", "/images", nil).leads("/images")

		b.get("/").want(200, "oslo", "ann", "Log out")
		b.get("/images").want(200, "team-a/api").lacks("team-b")
		b.get("/images?q=secret").want(200).lacks("team-b")
		b.get("/images/team-a/api").want(200, "v1")
		b.get("/images/team-a/api:v1").want(200, "complete")
		hidden, absent := b.get("/images/team-b/secret:v1").want(403), b.get("/images/team-b/nothing:v1").want(403)
		if strings.Contains(hidden.body, "Not Found") != strings.Contains(absent.body, "Not Found") {
			t.Error("the answer says whether a repository exists that ann may not see")
		}
		b.get("/images/team-b/secret").want(403)
		b.get("/pins").want(403, "ann is not an administrator")

		admin := r.browser()
		admin.login("root", "rootrootroot", "/pins", nil).leads("/pins")
		admin.get("/pins").want(200, "Nothing is pinned")
		r.operate(http.MethodPost, "pins", map[string]string{"zone": "oslo", "repo": "team-a/**"})
		admin.get("/pins").want(200, "team-a/**", "complete")
		admin.get("/images").want(200, "team-b/secret")
	})
}

func TestSessions(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		b := r.browser()
		b.get("/login").want(200, `type="password"`)
		for _, wrong := range [][2]string{{"ann", "rootrootroot"}, {"nobody", "annannann"}, {"", ""}} {
			a := b.login(wrong[0], wrong[1], "/", nil).want(401, `role="alert"`)
			if a.header.Get("Set-Cookie") != "" || a.header.Get("WWW-Authenticate") != "" {
				t.Errorf("%v: headers %v", wrong, a.header)
			}
		}
		b.login("ann", "annannann", "/", map[string]string{"Origin": "https://evil.example"}).want(403)
		for _, elsewhere := range []string{"//evil.example/", "https://evil.example/", `/\evil.example`, "javascript:alert(1)", ""} {
			b.login("ann", "annannann", elsewhere, nil).leads("/")
		}
		plain := b.login("ann", "annannann", "/images", nil).header.Get("Set-Cookie")
		secure := b.login("ann", "annannann", "/images", map[string]string{"X-Forwarded-Proto": "https"}).header.Get("Set-Cookie")
		// Lax, so that a link in a chat leads to its page, and does not ask for the password.
		for _, attribute := range []string{"HttpOnly", "SameSite=Lax", "Path=/"} {
			if !strings.Contains(plain, attribute) || !strings.Contains(secure, attribute) {
				t.Errorf("the cookie lacks %s: %s", attribute, plain)
			}
		}
		if strings.Contains(plain, "Secure") || !strings.Contains(secure, "Secure") {
			t.Errorf("by http %s, by https %s", plain, secure)
		}

		// A session is for pages alone: it opens nothing that another site could have
		// the browser change, and its text is no token.
		b.login("ann", "annannann", "/", nil)
		text := strings.TrimPrefix(strings.Split(plain, ";")[0], "flotilla-session=")
		b.send(b.client, http.MethodGet, "/v2/_catalog", nil, "").want(401)
		b.send(b.client, http.MethodGet, "/flotilla/v1/status", nil, "").want(401)
		b.send(b.plainClient(), http.MethodGet, "/v2/", map[string]string{"Authorization": "Bearer " + text}, "").want(401)

		b.get("/images").want(200)
		b.send(b.client, http.MethodPost, "/logout", map[string]string{"Accept": accepts}, "").leads("/")
		b.get("/images").leads("/login?to=%2Fimages")

		b.login("ann", "annannann", "/", nil).leads("/")
		b.get("/images").want(200)
		r.operate(http.MethodDelete, "accounts/ann", nil)
		b.get("/images").leads("/login?to=%2Fimages")
	})
}

// TestLoginPastTheProxy: who opens a node by plain HTTP can log in there too, though the
// registry has a public URL with https.
func TestLoginPastTheProxy(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		const public = "https://registry.example"
		r := newRegistry(t, func(cfg *node.Config) { cfg.PublicURL = public })
		r.addUser("ann")
		b := r.browser()
		for origin, secure := range map[string]bool{r.url: false, public: true} {
			cookie := b.login("ann", "annannann", "/images", map[string]string{"Origin": origin}).leads("/images").header.Get("Set-Cookie")
			if strings.Contains(cookie, "Secure") != secure {
				t.Errorf("from a page of %s: %s", origin, cookie)
			}
		}
	})
}

// TestMirroredPages: a login counts on the pages of mirrored images too, which anybody
// may see.
func TestMirroredPages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		r.operate(http.MethodPost, "accounts", map[string]any{"name": "ann", "kind": "user", "password": "annannann", "admin": true})
		r.operate(http.MethodPost, "upstreams", map[string]any{"host": "mirrored.example", "offline": true})
		r.operate(http.MethodPut, "policy", map[string]any{"anonymous": map[string]any{"pull": []string{"mirrored.example/**"}}})
		r.pushImage("ann", "mirrored.example/team/api", "v1", "")
		b := r.browser()
		b.get("/images/mirrored.example/team/api:v1").want(200, "Log in")
		b.login("ann", "annannann", "/", nil).leads("/")
		for _, path := range []string{"/images/mirrored.example/team/api", "/images/mirrored.example/team/api:v1"} {
			b.get(path).want(200, "ann", "Log out")
		}

		// From here on the upstream could be asked: nobody sets its tags.
		r.operate(http.MethodPost, "upstreams", map[string]any{"host": "mirrored.example", "url": r.url, "offline": false})
		token, err := node.OperatorToken(r.secret, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		r.send(r.plainClient(), http.MethodPut, "/flotilla/v1/tags?repo=mirrored.example/team/api&ref=v1&tag=mine", map[string]string{"Authorization": "Bearer " + token}, "").
			want(403, "push to a name of your own")
	})
}

func TestLogoutInvalidatesCopiesOfTheCookie(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		b := r.browser()
		cookie, _, _ := strings.Cut(b.login("root", "rootrootroot", "/", nil).header.Get("Set-Cookie"), ";")
		saved := map[string]string{"Accept": accepts, "Cookie": cookie}
		b.send(r.browser().client, http.MethodGet, "/access", saved, "").want(200)
		b.send(b.client, http.MethodPost, "/logout", map[string]string{"Accept": accepts}, "").leads("/")
		b.send(r.browser().client, http.MethodGet, "/access", saved, "").leads("/login?to=%2Faccess")
	})
}

func TestInvalidNamespaceWithWildcardUpstream(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r, centre := newRegistry(t, nil), newRegistry(t, nil)
		r.operate(http.MethodPost, "upstreams", map[string]any{"host": "*", "url": centre.url})
		for _, ns := range []string{"apps/../hr", "<script>", "a//b", ".."} {
			r.send(r.plainClient(), http.MethodGet, "/v2/pay/manifests/v1?ns="+url.QueryEscape(ns), nil, "").want(400, "NAME_INVALID")
		}
	})
}
