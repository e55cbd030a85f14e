package web_test

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

func TestAuditOfLoginsAndForms(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		auditLog := filepath.Join(t.TempDir(), "audit.log")
		r, provider := newRegistry(t, func(cfg *node.Config) { cfg.AuditLog = auditLog }), idptest.New(t, nil)
		r.operate(http.MethodPut, "policy", map[string]any{
			"rules": []any{map[string]any{"who": []string{"group:auditors"}, "repositories": []string{"**"}, "allow": []string{"audit"}}},
			"login": map[string]any{
				"issuer": provider.URL, "client": idptest.ClientID, "secret": idptest.ClientSecret, "ca": provider.CA, "groups": "groups",
				"who": []string{"group:staff"}, "admins": []string{"ops"},
			},
		})
		logIn := func(name string, status int, groups ...string) browser {
			t.Helper()
			provider.SetPerson(idptest.Claims{"sub": name, "email": name + "@example.com", "email_verified": true, "groups": groups})
			b := r.browser()
			b.get(b.visitProvider(provider, "/")).want(status)
			return b
		}
		logIn("ann", 303, "staff", "<b>a")
		logIn("ann", 303, "staff", "<b>a").get("/audit").want(403)
		ann := logIn("ann", 303, "staff", "ops")
		ann.submit("/account", "issue-password", "version", ann.get("/account").field("version"), "label", "laptop").want(200)
		logIn("eve", 403, "stuff")

		auditor := logIn("bob", 303, "staff", "auditors")
		page := auditor.get("/audit?account=ann@example.com").want(200, "issuePassword", "laptop", "&lt;b&gt;a").lacks("<b>a", "flp_", "bob@example.com</a><br>")
		if logins := strings.Count(page.body, ">finishSSOLogin<"); logins != 2 {
			t.Errorf("%d logins are kept, want the one that made the account and the one that promoted it", logins)
		}
		page.want(200, `admin <span class="soft">from</span> <code>false</code> <span class="soft">to</span> <code>true</code>`)
		auditor.get("/audit?text=%3Cnothing%3E").want(200, "No entry matches").lacks("<nothing>")
		r.browser().get("/audit").want(303)

		for _, line := range []string{
			`"operation":"finishSSOLogin".*"subject":"eve@example.com".*"providerGroups":\["stuff"\].*"admin":false.*"status":403`,
			`"account":"ann@example.com".*"providerGroups":\["staff","ops"\].*"admin":true.*"status":303`,
			`"operation":"issuePassword".*"diff":`, `"account":"bob@example.com".*"operation":"listAuditEntries"`,
		} {
			auditor.awaitThat("/account", func(string) bool { // the node writes a line after its response
				log, _ := os.ReadFile(auditLog)
				return regexp.MustCompile(line).Match(log)
			})
		}
	})
}
