package api_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

const adminAPI = "/flotilla/v1"

// listAdminRoutes returns every route as "METHOD /path". A test of package openapi holds the
// description to the route table, so a new route cannot be missed.
func listAdminRoutes(t *testing.T) (routes []string) {
	t.Helper()
	text, err := os.ReadFile("../deploy/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var description struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(text, &description); err != nil {
		t.Fatal(err)
	}
	for path, methods := range description.Paths {
		for method := range methods {
			routes = append(routes, strings.ToUpper(method)+" "+strings.TrimPrefix(path, adminAPI))
		}
	}
	slices.Sort(routes)
	if len(routes) < 80 {
		t.Fatalf("only %d routes", len(routes))
	}
	return routes
}

// teamsNode has the teams shop, which carol administers, and bank. The secrets of its robots follow the
// rule of as.
func teamsNode(t *testing.T) (*node, *lines) {
	t.Helper()
	n, audit := guarded(t)
	n.do(t, "PUT", adminAPI+"/policy", as(root), `
teams: [{name: shop, admins: [carol]}, {name: bank, admins: [alice]}]
rules:
  - {who: [bob], repositories: ["**"], allow: [audit]}
  - {who: ["*-deploy", shop+deploy], repositories: ["**"], allow: [pull, push, list, admin]}
immutable: [{repositories: ["shop/**"], tags: ["v*"]}]
`).want(t, 200, nil)
	for _, name := range []string{"bank+deploy", "mesh-robot"} {
		n.do(t, "POST", adminAPI+"/accounts", as(root), newRobotBody(name)).want(t, 201, nil)
	}
	n.stock(t, "bank/vault", "latest")
	return n, audit
}

func newRobotBody(name string) string {
	return fmt.Sprintf(`{"name":%q,"kind":"robot","password":%q}`, name, strings.Repeat(name, 3))
}

// callEveryRoute sends to each admin route requests that are about the team bank, or about the whole
// mesh. It returns the responses that are not refusals, and fails if a setting or a tag has changed.
func callEveryRoute(t *testing.T, n *node, sender string) map[string]reply {
	t.Helper()
	bodies := map[string][]string{
		"POST /accounts":                   {newRobotBody("bank+thief"), newRobotBody("thief"), newRobotBody("shopping+thief"), `{"name":"eve","kind":"user","password":"long enough"}`},
		"POST /accounts/{account}/secrets": {`{"keepOld":1000000000000}`},
		"PUT /accounts/{account}/groups":   {`{"groups":["admins"]}`},
		"POST /teams":                      {`{"name":"shop","folder":"other","admins":["carol"]}`},
		"PUT /teams/{team}/rules":          {`{"rules":[{"who":["*"],"repositories":["bank/**"],"allow":["pull"]}]}`},
		"POST /password":                   {`{"old":"not the old one","new":"long enough"}`},
		"POST /tags/promote":               {`{"from":"bank/vault","image":"latest","repository":"shop/copy","tag":"x"}`},
	}
	settingsBefore, historyBefore := n.catalog.SettingsVersion(), n.do(t, "GET", adminAPI+"/history", as(root), nil).body
	answered := map[string]reply{}
	for _, route := range listAdminRoutes(t) {
		method, path, _ := strings.Cut(route, " ")
		targets := []string{"bank"}
		if strings.Contains(path, "{account}") {
			targets = []string{"bank+deploy", "mesh-robot", root, sender, "nobody"}
		}
		if bodies[route] == nil {
			bodies[route] = []string{"{}"}
		}
		for _, target := range targets {
			url := adminAPI + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, target) + "?repo=bank/vault&ref=latest&account=alice&all=1"
			if method != "GET" { // in a GET it would filter the history
				url += "&tag=x"
			}
			for _, body := range bodies[route] {
				if got := n.do(t, method, url, as(sender), body); got.status != 403 {
					answered[route] = got
				}
			}
		}
	}
	if n.catalog.SettingsVersion() != settingsBefore || n.do(t, "GET", adminAPI+"/history", as(root), nil).body != historyBefore {
		t.Errorf("%s has changed a setting or a tag", sender)
	}
	return answered
}

// forgetRoutesOfEveryAccount removes the responses that an account without any rights gets too.
func forgetRoutesOfEveryAccount(t *testing.T, n *node, answered map[string]reply) {
	t.Helper()
	aboutSender := regexp.MustCompile(`"denied":true,|"probeReceipt":"[^"]*"`) // in the list of registries
	for route, plain := range callEveryRoute(t, n, "mesh-robot") {
		if got := answered[route]; got.status == plain.status && aboutSender.ReplaceAllString(got.body, "") == aboutSender.ReplaceAllString(plain.body, "") {
			delete(answered, route)
		}
	}
}

func TestRefusesFolderAdministratorWhoReachesOutsideTheFolder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := teamsNode(t)
		const robot = "shop+deploy" // a mesh rule names it, and allows it everything
		n.do(t, "POST", adminAPI+"/accounts", as(carol), newRobotBody(robot)).want(t, 201, nil)
		n.do(t, "POST", adminAPI+"/accounts", as(carol), newRobotBody("shop+x-deploy")).want(t, 201, nil)
		setRules := func(rule string) reply {
			return n.do(t, "PUT", adminAPI+"/teams/shop/rules", as(carol), `{"rules":[`+rule+`]}`)
		}
		setRules(`{"who":["*"],"repositories":["shop/**"],"allow":["pull","push","delete","list"]}`).want(t, 200, nil)

		simnet.RunRow(t, "every admin route", func(t *testing.T) {
			for sender, want := range map[string][]string{carol: {"GET /accounts", "GET /teams"}, robot: nil, "shop+x-deploy": nil} {
				answered := callEveryRoute(t, n, sender)
				forgetRoutesOfEveryAccount(t, n, answered)
				if got := slices.Sorted(maps.Keys(answered)); !slices.Equal(got, want) {
					t.Errorf("%s is not refused at %q, want %q", sender, got, want)
				}
				for route, got := range answered {
					if regexp.MustCompile(`bank|mesh-robot|root|alice`).MatchString(got.body) || !strings.Contains(got.body, robot) {
						t.Errorf("%s: %s", route, got.body)
					}
				}
			}
		})
		simnet.RunRow(t, "rules", func(t *testing.T) {
			for _, pattern := range []string{"**", "*/**", "shop*/**", "shop*", "shopping/**", "bank/**", "shop/../bank", "**/shop/**", "docker.io/shop/**"} {
				if got := setRules(fmt.Sprintf(`{"who":["carol"],"repositories":["shop/a",%q],"allow":["pull"]}`, pattern)); got.status != 400 && pattern != "shop/../bank" {
					t.Errorf("%s: %d %s", pattern, got.status, got.body)
				}
				n.do(t, "GET", "/v2/bank/vault/manifests/latest", as(carol), nil).refused(t, 403, "DENIED")
			}
			for _, action := range []string{"admin", "audit"} {
				setRules(`{"who":["carol"],"repositories":["shop/**"],"allow":["`+action+`"]}`).refused(t, 400, "UNSUPPORTED")
			}
			setRules(`{"who":["*"],"repositories":["shop/**"],"allow":["pull","push","delete","list"]}`).want(t, 200, nil)
		})
		simnet.RunRow(t, "roles of its own robots", func(t *testing.T) {
			n.do(t, "POST", adminAPI+"/accounts", as(carol), `{"name":"shop+root","kind":"robot","admin":true}`).refused(t, 400, "UNSUPPORTED")
			n.do(t, "POST", adminAPI+"/accounts", as(carol), `{"name":"shop+eve","kind":"user","password":"long enough"}`).refused(t, 400, "UNSUPPORTED")
			for sender, status := range map[string]int{carol: 403, root: 400} {
				n.do(t, "PUT", adminAPI+"/accounts/"+robot+"/admin", as(sender), nil).want(t, status, nil)
				n.do(t, "PUT", adminAPI+"/accounts/"+robot+"/groups", as(sender), `{"groups":["admins"]}`).want(t, status, nil)
			}
			n.do(t, "GET", adminAPI+"/teams", n.token(t, carol, "repository:shop/app:*"), nil).want(t, 403, nil)
		})
		simnet.RunRow(t, "images", func(t *testing.T) {
			_, layer := n.stock(t, "bank/vault", "latest")
			n.stock(t, "shop/app", "v1")
			for _, sender := range []string{carol, robot} {
				n.do(t, "GET", "/v2/shop/app/manifests/v1", as(sender), nil).want(t, 200, nil)
				n.do(t, "DELETE", "/v2/shop/app/manifests/v1", as(sender), nil).refused(t, 403, "DENIED") // immutable
				n.do(t, "GET", "/v2/bank/vault/manifests/latest", as(sender), nil).refused(t, 403, "DENIED")
				n.do(t, "PUT", "/v2/shopping/manifests/x", with(sender, oci.TypeImage), "{}").refused(t, 403, "DENIED")
				for _, body := range []string{
					`{"from":"bank/vault","image":"latest","repository":"shop/copy","tag":"x"}`,
					`{"from":"shop/app","image":"v1","repository":"bank/vault","tag":"x"}`,
				} {
					n.do(t, "POST", adminAPI+"/tags/promote", as(sender), body).refused(t, 403, "DENIED")
				}
				for _, from := range []string{"&from=bank/vault", ""} {
					n.do(t, "POST", "/v2/shop/app/blobs/uploads/?mount="+layer.String()+from, as(sender), nil).want(t, 202, nil)
				}
				n.do(t, "GET", "/v2/shop/app/blobs/"+layer.String(), as(sender), nil).want(t, 404, nil)
				if got := n.do(t, "GET", "/v2/_catalog", as(sender), nil).body; strings.Contains(got, "bank") || !strings.Contains(got, "shop/app") {
					t.Errorf("%s lists %s", sender, got)
				}
			}
		})
		if want := `"team":"shop","changes":"+ rule: who [*]`; !strings.Contains(audit.String(), want) {
			t.Errorf("the audit log lacks %s", want)
		}
	})
}

func TestAuditorReadsEverythingButSecretsAndChangesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := teamsNode(t)
		answered := callEveryRoute(t, n, bob)
		for _, route := range listAdminRoutes(t) {
			got, isAnswered := answered[route]
			isClosed := slices.Contains([]string{
				"GET /inspect/file", "GET /where", "GET /restore/tags", "GET /verify", "GET /failover",
				"GET /edge/list",
			}, route)
			if isRead := strings.HasPrefix(route, "GET "); (isRead && isAnswered == isClosed) || (!isRead && got.status/100 == 2) {
				t.Errorf("%s: %d %s", route, got.status, got.body)
			}
			if regexp.MustCompile(`\$2a\$|deploybank|robotmesh|rootroot|flr_`).MatchString(got.body) {
				t.Errorf("%s shows a secret: %s", route, got.body)
			}
		}
		for route, want := range map[string]string{
			"GET /status": "digest", "GET /policy": "mesh-robot", "GET /accounts": "bank+deploy", "GET /teams": "shop",
			"GET /history": "bank/vault", "GET /images": "bank/vault", "GET /access": "administers the team bank",
		} {
			if !strings.Contains(answered[route].body, want) {
				t.Errorf("%s lacks %s: %s", route, want, answered[route].body)
			}
		}
		forgetRoutesOfEveryAccount(t, n, answered)
		for route := range answered {
			if !strings.HasPrefix(route, "GET ") {
				t.Errorf("%s is not refused: %s", route, answered[route].body)
			}
		}
		n.do(t, "GET", "/v2/bank/vault/manifests/latest", as(bob), nil).refused(t, 403, "DENIED")
	})
}

func TestRotationAndOwnPasswordOverHTTP(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := teamsNode(t)
		const path = adminAPI + "/accounts/bank%2Bdeploy/secrets"
		var made admin.MadeAccount
		if err := json.Unmarshal([]byte(n.do(t, "POST", path, as(alice), `{"keepOld":86400000000000}`).want(t, 200, nil).body), &made); err != nil || made.Account.OldSecretExpires.IsZero() {
			t.Fatalf("%+v, %v", made, err)
		}
		n.do(t, "GET", "/v2/", as("bank+deploy"), nil).want(t, 200, nil)
		n.do(t, "DELETE", path+"/old", as(alice), nil).want(t, 200, nil)
		n.do(t, "GET", "/v2/", as("bank+deploy"), nil).want(t, 401, nil)

		n.do(t, "POST", adminAPI+"/password", as(carol), `{"old":"carolcarolcarol","new":"a new password"}`).want(t, 200, nil)
		n.do(t, "GET", "/v2/", as(carol), nil).want(t, 401, nil)
		if text := audit.String() + n.log.String(); strings.Contains(text, made.Secret) || strings.Contains(text, "a new password") {
			t.Error("a log has a secret")
		}
	})
}

func TestNameOfRetentionIsReserved(t *testing.T) {
	t.Parallel()
	if auth.RetentionName != metadata.RetentionActor {
		t.Errorf("the history uses %s, but %s is reserved", metadata.RetentionActor, auth.RetentionName)
	}
}
