package web_test

import (
	"html"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// visitProvider begins a login, and returns the path with which the provider sends the browser back.
func (b browser) visitProvider(provider *idptest.Provider, to string) string {
	b.t.Helper()
	target := b.get("/login/sso?to=" + url.QueryEscape(to)).want(303).header.Get("Location")
	req, err := http.NewRequestWithContext(b.t.Context(), http.MethodGet, target, nil)
	if err != nil {
		b.t.Fatal(err)
	}
	resp, err := provider.Client().Transport.RoundTrip(req)
	if err != nil {
		b.t.Fatal(err)
	}
	resp.Body.Close()
	return strings.TrimPrefix(resp.Header.Get("Location"), b.url)
}

func TestSingleSignOn(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		auditLog := filepath.Join(t.TempDir(), "audit.log")
		r, provider := newRegistry(t, func(cfg *node.Config) { cfg.AuditLog = auditLog }), idptest.New(t, nil)
		r.browser().get("/login/sso").want(404, "no single sign-on")
		r.operate(http.MethodPut, "policy", map[string]any{"login": map[string]any{
			"issuer": provider.URL, "client": idptest.ClientID, "secret": idptest.ClientSecret, "ca": provider.CA, "groups": "groups",
			"who": []string{"*"},
		}})
		b := r.browser()
		b.get("/login?to=/images").want(200, `href="/login/sso?to=%2Fimages"`, "Log in with 127.0.0.1")
		b.get(b.visitProvider(provider, "/images")).want(403, "access_denied", `href="/login/sso?prompt=select_account&amp;to=%2Fimages"`)
		for query, wantsPrompt := range map[string]bool{"": false, "?prompt=none": false, "?prompt=select_account": true} {
			if target := r.browser().get("/login/sso" + query).header.Get("Location"); strings.Contains(target, "prompt=") != wantsPrompt {
				t.Errorf("/login/sso%s leads to %s", query, target)
			}
		}
		provider.SetPerson(idptest.Claims{"sub": "1", "email": "ann@example.com", "email_verified": true, "groups": []string{"<b>a"}})

		simnet.RunRow(t, "RefusesRedirectToAnotherSite", func(t *testing.T) {
			for _, elsewhere := range []string{"//evil.example/", "https://evil.example/", `/\evil.example`, "/\t/evil.example", "javascript:alert(1)"} {
				if got := b.get(b.visitProvider(provider, elsewhere) + "&to=//evil.example"); got.status != 303 || got.header.Get("Location") != "/" {
					t.Errorf("%q: %d to %q", elsewhere, got.status, got.header.Get("Location"))
				}
			}
		})

		callback := b.visitProvider(provider, "/images?q=a")
		r.browser().get(callback).want(403, "has not begun")
		b.get(callback).leads("/images?q=a")
		b.get(callback).want(403)

		page := b.get("/account").want(200, "&lt;b&gt;a", "Create a password").lacks("Current password")
		submit := func(form url.Values) reply {
			return b.send(b.client, http.MethodPost, "/account", map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded"}, form.Encode())
		}
		issue := url.Values{"form": {"issue-password"}, "label": {"laptop"}, "version": regexp.MustCompile(`name="version" value="(\d+)"`).FindStringSubmatch(page.body)[1:]}
		password := regexp.MustCompile(`flp_\w+`).FindString(submit(issue).want(200, "docker login -u ann@example.com").body)
		submit(issue).want(409).lacks("flp_")
		page = b.get("/account").want(200, "Revoke laptop", "<td>repositories only</td>", "for 30d").lacks(password)
		issue = url.Values{"form": {"issue-password"}, "label": {"cli"}, "rights": {"all"}, "version": regexp.MustCompile(`name="version" value="(\d+)"`).FindStringSubmatch(page.body)[1:]}
		submit(issue).want(200, "all your rights")
		b.get("/account").want(200, "<td>all</td>")
		r.browser().login("ann@example.com", password, "/", nil).leads("/")
		submit(url.Values{"form": {"revoke-password"}, "label": {"laptop"}}).leads("/account")
		r.browser().login("ann@example.com", password, "/", nil).want(401)
		r.operate(http.MethodDelete, "accounts/ann@example.com/passwords", nil)
		b.get("/account").leads("/login?to=%2Faccount")
		r.send(r.plainClient(), http.MethodGet, "/metrics", nil, "").want(200, `flotilla_auth_sso_logins_total{result="accepted"} 6`, "flotilla_auth_sso_accounts 1")

		b.get(b.visitProvider(provider, "/") + "&error=invalid_request").want(403).lacks("select_account")
		provider.SetPerson(idptest.Claims{"sub": "2", "email": "o'neil@example.com"})
		b.get(b.visitProvider(provider, "/")).want(403, "prompt=select_account")
		provider.SetPerson(idptest.Claims{"sub": "2", "email": "o'neil@example.com", "email_verified": true})
		b.get(b.visitProvider(provider, "/")).leads("/")
		issue["version"] = regexp.MustCompile(`name="version" value="(\d+)"`).FindStringSubmatch(b.get("/account").body)[1:]
		submit(issue).want(200, html.EscapeString(`docker login -u 'o'\''neil@example.com' `))

		b.awaitThat("/login", func(string) bool { // the node writes a line after its response
			lines, _ := os.ReadFile(auditLog)
			return strings.Contains(string(lines), `"sub":"1"`) && strings.Contains(string(lines), `"form":"revoke-password","label":"laptop"`)
		})
	})
}
