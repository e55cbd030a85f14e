package api_test

import (
	"context"
	"maps"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// servePages returns a handler with web pages.
func servePages(t *testing.T, cfg api.Config) http.Handler {
	t.Helper()
	cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
	h, err := api.New(cfg)
	requireSuccess(t, err)
	return h
}

// submitForm posts a form as a browser does, with further headers.
func submitForm(h http.Handler, target string, more head, form string) reply {
	header := head{"Accept": "text/html", "Content-Type": "application/x-www-form-urlencoded", "Sec-Fetch-Site": "same-origin"}
	maps.Copy(header, more)
	return ask(h, "POST", target, header, form)
}

const loginOfAlice = "username=alice&password=alicealicealice"

func TestSessionCookieIsSecureWhereTheBrowserUsesHTTPS(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		h := servePages(t, n.cfg)
		n.cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
		behindProxy := n.handlerWithPublicURL(t, "https://mesh.lan")

		for _, c := range []struct {
			name, scheme, origin string
			handler              http.Handler
			want                 bool
		}{
			{name: "plain HTTP", handler: h, scheme: "http"},
			{name: "TLS at the node", handler: h, scheme: "https", origin: "http://mesh.lan", want: true},
			{name: "a proxy that only the origin shows", handler: h, scheme: "http", origin: "https://mesh.lan", want: true},
			{name: "a public URL", handler: behindProxy, scheme: "http", want: true},
			{name: "a public URL and a hidden origin", handler: behindProxy, scheme: "http", origin: "null", want: true},
			{name: "a browser that bypasses the proxy", handler: behindProxy, scheme: "http", origin: "http://mesh.lan"},
		} {
			for _, path := range []string{"/login", "/logout"} {
				got := submitForm(c.handler, c.scheme+"://mesh.lan"+path, head{"Origin": c.origin}, loginOfAlice)
				cookie, err := http.ParseSetCookie(got.header.Get("Set-Cookie"))
				if err != nil || cookie.Secure != c.want {
					t.Errorf("%s with %s: got the cookie %v (%v), want it secure: %t", path, c.name, cookie, err, c.want)
				}
			}
		}
	})
}

func TestSessionLastsFromTheLoginToTheLogout(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := guarded(t)
		h := servePages(t, n.cfg)
		wantLastEntry := func(action string) {
			t.Helper()
			entries := strings.Split(strings.TrimSpace(audit.String()), "\n")
			if got := entries[len(entries)-1]; !strings.Contains(got, `"account":"alice"`) || !strings.Contains(got, `"action":"`+action+`"`) {
				t.Errorf("the audit log ends with %s, want a %s of alice", got, action)
			}
		}

		submitForm(h, "/login", nil, "username=alice&password=wrong").want(t, 401, head{"Set-Cookie": ""})
		submitForm(h, "/login", head{"Sec-Fetch-Site": "cross-site"}, loginOfAlice).want(t, 403, head{"Set-Cookie": ""})
		submitForm(h, "/login?to=//other.example", nil, loginOfAlice).want(t, 303, head{"Location": "/"})

		login := submitForm(h, "/login?to=/images", nil, loginOfAlice).want(t, 303, head{"Location": "/images"})
		wantLastEntry("login")
		cookie, _, _ := strings.Cut(login.header.Get("Set-Cookie"), ";")
		session := head{"Cookie": cookie, "Accept": "text/html"}
		ask(h, "GET", "/account", session, "").want(t, 200, nil)

		// Without a quorum the session stays valid, which the user must learn. The browser forgets it all the same.
		failed := submitForm(servePages(t, n.restart(t, storedSettings, "")), "/logout", session, "").want(t, 503, nil)
		if got := failed.header.Get("Set-Cookie"); !strings.Contains(got, "Max-Age=0") {
			t.Errorf("a logout without a quorum sets the cookie %q, want it cleared", got)
		}

		submitForm(h, "/logout", session, "").want(t, 303, head{"Location": "/"})
		wantLastEntry("logout")

		// A logout without a session ends nothing, so the audit log omits it.
		submitForm(h, "/logout", nil, "").want(t, 303, head{"Location": "/"})
		wantLastEntry("logout")

		if got := ask(h, "GET", "/account", session, ""); got.status == http.StatusOK {
			t.Error("a copy of the cookie is accepted after the logout")
		}
	})
}

func TestLoginFormCountsAgainstTheRateLimit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.apply(t, "limits: {accountRequests: 0.01}")
		h := servePages(t, n.cfg)

		submitForm(h, "/login", nil, loginOfAlice).want(t, 303, nil)
		submitForm(h, "/login", nil, loginOfAlice).want(t, 429, head{"Set-Cookie": ""})
	})
}
