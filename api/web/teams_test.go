package web_test

import (
	"html"
	"maps"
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

// submit sends a form to its page. fields are pairs of names and values.
func (b browser) submit(path, form string, fields ...string) reply {
	b.t.Helper()
	return b.submitWith(nil, path, form, fields...)
}

// submitWith is submit with more headers.
func (b browser) submitWith(more map[string]string, path, form string, fields ...string) reply {
	b.t.Helper()
	header := map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded"}
	maps.Copy(header, more)
	values := url.Values{"form": {form}}
	for i := 0; i < len(fields); i += 2 {
		values.Add(fields[i], fields[i+1])
	}
	return b.send(b.client, http.MethodPost, path, header, values.Encode())
}

// extract returns the text that the pattern's group first matches.
func (a reply) extract(pattern string) string {
	a.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(a.body)
	if m == nil {
		a.t.Fatalf("nothing matches %s: %s", pattern, a.body)
	}
	return html.UnescapeString(m[1])
}

func (a reply) field(name string) string {
	a.t.Helper()
	return a.extract(`name="` + name + `" value="([^"]*)"`)
}

func (a reply) shownSecret() string {
	a.t.Helper()
	a.want(200)
	if a.header.Get("Cache-Control") != "no-store" {
		a.t.Errorf("a page with a secret may be stored: %v", a.header)
	}
	return a.extract(`<code id="secret">([^<]+)</code>`)
}

func basicAuth(name, password string) map[string]string {
	req := http.Request{Header: http.Header{}}
	req.SetBasicAuth(name, password)
	return map[string]string{"Authorization": req.Header.Get("Authorization")}
}

// teamFixture has the teams shop, which ann administers, and bank. eve is an auditor, and bob has no rights.
type teamFixture struct {
	*registry
	auditLog string
}

func (f teamFixture) loggedIn(name string) browser {
	f.t.Helper()
	b := f.browser()
	b.login(name, strings.Repeat(name, 3), "/", nil).leads("/")
	return b
}

func (f teamFixture) wantLogin(name, password string, status int) {
	f.t.Helper()
	f.send(f.plainClient(), http.MethodGet, "/v2/", basicAuth(name, password), "").want(status)
}

func TestTeamPages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		auditLog := filepath.Join(t.TempDir(), "audit")
		r := newRegistry(t, func(cfg *node.Config) { cfg.AuditLog = auditLog })
		r.browser().get("/teams").want(404, "no accounts")
		for _, name := range []string{"root", "ann", "eve", "bob"} {
			r.addUser(name)
		}
		r.operate(http.MethodPut, "policy", map[string]any{"rules": []any{map[string]any{"who": []string{"eve"}, "repositories": []string{"**"}, "allow": []string{"audit"}}}})
		r.operate(http.MethodPost, "teams", map[string]any{"name": "shop", "admins": []string{"ann"}})
		r.operate(http.MethodPost, "teams", map[string]any{"name": "bank"})
		r.operate(http.MethodPost, "accounts", map[string]any{"name": "bank+ci", "kind": "robot"})
		for name, test := range map[string]func(teamFixture){
			"a secret is made and shown once":                       checkRobotForms,
			"rules are edited one at a time":                        checkRuleForms,
			"a folder administrator cannot reach outside":           checkFolderLimits,
			"an auditor changes nothing":                            checkAuditor,
			"forms need a session from this site":                   checkFormGuards,
			"a user changes their own password":                     checkPasswordForm,
			"an administrator manages robots that have no team too": checkRobotsWithoutTeam,
		} {
			simnet.RunRow(t, name, func(t *testing.T) { test(teamFixture{&registry{t, r.url, r.secret, r.gossip}, auditLog}) })
		}
	})
}

func TestAccessPageAndMetricsShowExternalLogins(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := teamFixture{registry: newRegistry(t, nil)}
		f.addUser("root")
		root := f.loggedIn("root")
		root.get("/access").want(200).lacks("token server", "identity provider", "Workloads")

		issuer := idptest.New(t, nil)
		keys := `{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}` // RFC 8037, appendix A.2
		robots := []any{map[string]any{"robot": "shop+ci", "claims": map[string]string{"sub": "job"}}}
		f.operate(http.MethodPut, "policy", map[string]any{
			"teams":       []any{map[string]any{"name": "shop"}, map[string]any{"name": "bank"}},
			"login":       map[string]any{"issuer": issuer.URL, "client": idptest.ClientID, "ca": issuer.CA, "who": []string{"*"}},
			"trust":       []any{map[string]any{"issuer": "<cluster>", "audience": "registry", "keys": keys, "robots": robots}},
			"tokenServer": map[string]any{"realm": issuer.URL, "service": "registry", "issuer": "acme", "jwks": keys},
		})
		f.operate(http.MethodPost, "accounts", map[string]any{"name": "shop+ci", "kind": "robot"})
		root.get("/access").want(200, "token server <code>acme<", "identity provider <code>"+issuer.URL, "tokens of <code>&lt;cluster&gt;<")
		f.operate(http.MethodPost, "blocked-names", map[string]any{"name": "shop+ci", "reason": "<leaked>"})
		root.get("/access").want(200, "Blocked names", "&lt;leaked&gt;", `class="warn">blocked<`)
		root.get("/robots/shop+ci").want(200, "by operator", `class="warn">blocked<`)

		f.send(f.plainClient(), http.MethodGet, "/v2/", map[string]string{"Authorization": "Bearer nonsense"}, "").want(401)
		f.send(f.plainClient(), http.MethodGet, "/metrics", nil, "").want(200, "\nflotilla_teams 2\n", "\nflotilla_team_robots 1\n", "\nflotilla_trust_issuers_failing 0\n",
			`flotilla_token_server_verifications_total{result="malformed"} 1`, `flotilla_token_server_verifications_total{result="accepted"} 0`)
	})
}

func checkRobotForms(f teamFixture) {
	const page = "/robots/shop+ci"
	ann := f.loggedIn("ann")
	ann.submit("/teams/shop", "add-robot", "name", "<b>", "lifetime", "30d").want(400, "invalid robot name", `value="&lt;b&gt;"`, `"30d" selected`).lacks("<b>")
	ann.submit("/teams/shop", "add-robot", "name", "ci", "lifetime", "-1h").want(400, "must be a duration")
	first := ann.submit("/teams/shop", "add-robot", "name", "ci", "lifetime", "30d").want(200, "valid until").shownSecret()
	ann.submit("/teams/shop", "add-robot", "name", "ci", "lifetime", "30d").want(409, "already exists").lacks("flr_")
	version := ann.get(page).want(200, "no use recorded").lacks("flr_").field("version")
	f.wantLogin("shop+ci", first, 200)
	ann.get(page).lacks("no use recorded")

	second := ann.submit(page, "rotate", "version", version, "keep", "24h").want(200, "The old secret works until").shownSecret()
	ann.submit(page, "rotate", "version", version, "keep", "24h").want(409, "already sent").lacks("flr_")
	ann.submit(page, "rotate").want(409)
	f.wantLogin("shop+ci", first, 200)
	ann.submit(page, "revoke-old", "version", ann.get(page).want(200, "works until").field("version")).want(200)
	f.wantLogin("shop+ci", first, 401)
	f.wantLogin("shop+ci", second, 200)

	version = ann.get(page).field("version")
	ann.submit(page, "remove", "version", version, "confirm", "ci").want(400, "type its name")
	ann.submit(page, "remove", "version", version, "confirm", "shop+ci").want(200, "was removed", `href="/teams/shop"`)
	ann.get(page).want(404)

	var log []byte
	rotation := regexp.MustCompile(`"account":"ann".*"subject":"shop\+ci".*"form":"rotate".*"status":200`)
	ann.awaitThat("/account", func(string) bool { // the node writes a line after its response
		log, _ = os.ReadFile(f.auditLog)
		return rotation.Match(log)
	})
	if strings.Contains(string(log), "flr_") {
		f.t.Errorf("the audit log has a secret:\n%s", log)
	}
}

func checkRuleForms(f teamFixture) {
	const page, oddGroup = "/teams/shop", `team:shop, "group:<b>, ""x"""`
	ann := f.loggedIn("ann")
	edit := func(form string, fields ...string) reply {
		return ann.submit(page, form, append(fields, "revision", ann.get(page).field("revision"))...)
	}
	stale := ann.get(page).field("revision")
	edit("save-rule", "who", oddGroup, "repositories", "shop/**", "allow", "pull").leads(page + "#rules")
	if got := ann.get(page + "?rule=1").lacks("<b>").field("who"); got != oddGroup {
		f.t.Errorf("the form would change the accounts to %s", got)
	}
	edit("save-rule", "who", "bob", "repositories", "shop/api, bank/**").want(400, "rule 2: ", "outside the team", `value="shop/api, bank/**"`)
	edit("save-rule", "who", `"bob`, "repositories", "shop/**").want(400, "separate entries with commas")
	edit("save-rule", "who", "bob", "repositories", "shop/**", "allow", "push").want(200, "rule 2: allows push without pull")
	edit("save-rule", "rule", "2", "who", "bob", "repositories", "shop/**", "allow", "pull", "allow", "push").want(303)
	edit("move-rule-up", "rule", "2").want(303)
	ann.get(page+"?who=bob&what=shop/api").want(200, "May pull and push.", "rule 1 of the team shop allows it", `class="decides"`)
	ann.submit(page, "remove-rule", "rule", "1", "revision", stale).want(409, "has changed")
	ann.submit(page, "remove-rule", "rule", "1").want(409)
	for _, number := range []string{"0", "3", "x"} {
		edit("move-rule-up", "rule", number).want(400, "has no rule")
	}
	preview := edit("preview-rule-removal", "rule", "1").want(200, "Remove rule 1 of the team shop?", "bob")
	ann.get(page).want(200, "Remove rule 2")
	ann.submit(page, preview.field("form"), "rule", preview.field("rule"), "revision", preview.field("revision")).want(303)
	edit("remove-rule", "rule", "1").want(303)
	ann.get(page).want(200, "There are no rules")
}

// wantNoChanges sends every form about the team bank, and one for a robot without a team.
func wantNoChanges(f teamFixture, b browser) {
	root := f.loggedIn("root")
	version, revision := root.get("/robots/bank+ci").field("version"), root.get("/teams/bank").field("revision")
	b.submit("/teams/bank", "preview-rule-removal", "rule", "1", "revision", revision).want(403)
	for _, form := range []string{"rotate", "revoke-old", "remove"} {
		b.submit("/robots/bank+ci", form, "version", version, "confirm", "bank+ci").want(403)
	}
	b.submit("/teams/bank", "save-rule", "revision", revision, "who", "*", "repositories", "bank/**", "allow", "pull").want(403)
	b.submit("/teams/bank", "add-robot", "name", "x").want(403)
	b.submit("/teams", "add-robot", "name", "x").want(403)
}

func checkFolderLimits(f teamFixture) {
	ann, bob := f.loggedIn("ann"), f.loggedIn("bob")
	ann.get("/teams").want(200, `href="/teams/shop"`).lacks("bank", "without a team", `href="/access"`)
	for _, path := range []string{"/teams/bank", "/teams/none", "/robots/bank+ci", "/robots/bank+none", "/robots/root"} {
		ann.get(path).want(403)
	}
	ann.get("/teams/shop?who=bank%2Bci&what=bank/api").want(200, "administers only the team shop").lacks("May ")
	ann.submit("/teams/shop", "add-robot", "name", "x@example.org").want(400)
	wantNoChanges(f, ann)
	bob.get("/").lacks(`href="/teams"`)
	bob.get("/teams").want(403)
}

func checkAuditor(f teamFixture) {
	eve := f.loggedIn("eve")
	for _, path := range []string{"/teams", "/teams/bank", "/robots/bank+ci", "/access"} {
		eve.get(path).want(200, "bank", `href="/access"`).lacks(`name="form"`)
	}
	wantNoChanges(f, eve)
}

func checkFormGuards(f teamFixture) {
	ann := f.loggedIn("ann")
	for _, header := range []map[string]string{{"Origin": "https://other.example"}, {"Sec-Fetch-Site": "cross-site"}, {"Sec-Fetch-Site": "same-site"}} {
		ann.submitWith(header, "/teams/shop", "add-robot", "name", "guarded").want(403, "cross-origin")
	}
	for _, header := range []map[string]string{nil, basicAuth("ann", "annannann")} {
		f.browser().submitWith(header, "/teams/shop", "add-robot", "name", "guarded").leads("/login?to=%2Fteams%2Fshop")
	}
	ann.submitWith(map[string]string{"Content-Type": "text/plain"}, "/teams/shop", "add-robot", "name", "guarded").want(400)
	ann.submit("/teams/shop", "add-robot", "name", "guarded", "padding", strings.Repeat("x", 256<<10)).want(400, "larger than")
	ann.submit("/teams/shop", "unknown").want(400, "does not know the form")
	ann.get("/teams/shop?form=add-robot&name=guarded").want(200)
	ann.get("/robots/shop+guarded").want(404)
}

func checkPasswordForm(f teamFixture) {
	const old, next = "joejoejoe", "a new password"
	f.addUser("joe")
	joe, elsewhere := f.loggedIn("joe"), f.loggedIn("joe")
	joe.submit("/account", "password", "current", "not the password", "new", next, "repeated", next).want(403, "password is wrong", "Current password").lacks(next)
	joe.submit("/account", "password", "current", old, "new", next, "repeated", "another one").want(400, "differ")
	joe.submit("/account", "password", "current", old, "new", next, "repeated", next).want(200, "was changed").lacks("Log out")
	elsewhere.get("/account").leads("/login?to=%2Faccount")
	joe.login("joe", old, "/", nil).want(401)
	joe.login("joe", next, "/", nil).leads("/")
}

func checkRobotsWithoutTeam(f teamFixture) {
	root := f.loggedIn("root")
	root.submit("/teams", "add-robot", "name", "backup", "lifetime", "forever").want(200, "does not expire").shownSecret()
	root.get("/teams").want(200, `href="/robots/backup"`)
	root.submit("/robots/backup", "rotate", "version", root.get("/robots/backup").field("version"), "lifetime", "7d").want(200, "valid until", "has stopped working")
	root.submit("/robots/bob", "remove", "confirm", "bob").want(404, "there is no robot")
}
