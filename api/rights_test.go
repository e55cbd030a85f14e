package api_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// trait is a set of facts about a sender, on which access can depend.
type trait uint32

const (
	mayPull trait = 1 << iota // this and the next three are rights in the repository app
	mayPush
	mayDelete
	mayList
	mayAudit
	mayAdminister
	managesShop // administers that team
	managesBank
	reportsMachines // is in the setting machineAccounts
	isScanRobot

	isAccepted // shows no credential that is invalid for the path; an anonymous client has this trait
	isRefused  // shows a credential that counts as a wrong one
	showsNothing
	isLoggedIn // has an account, or any token
	isAccount
	isDirect // shows a credential of its account, and not an access token
	isUser   // the mesh stores its password
	isOfProvider
	isFromProvider // its session began at the identity provider
	isWorkload     // shows the workload's own token
	hasSession
	isOperator
	isSite
	inOpenMesh // the mesh has no accounts

	repositoryRights = mayPull | mayPush | mayDelete | mayList
	managementRights = mayAudit | mayAdminister | managesShop | managesBank
)

// anyOf is met by a sender that has all traits of one element.
type anyOf []trait

func (needs anyOf) isMetBy(has trait) bool {
	return slices.ContainsFunc(needs, func(need trait) bool { return has&need == need })
}

// accessRows are requests that are open to the same senders.
type accessRows struct {
	needs anyOf

	// A request is "METHOD PATH [BODY]", with the path as the route table has it. {variable=value} replaces the value in
	// routeVariables. The default query is repo=app&ref=absent. A body that starts with "form=" is a form, in which VERSION
	// is that of the sender's account. An admitted request may fail, and must leave the rights of all senders as they are.
	requests []string

	// If shows is set, a request counts as open only if its response has each of these texts, and as closed if it has none.
	shows []string

	// needsFakes selects the handler with rightsFakes. The other one has the fakes of package apitest.
	needsFakes bool

	endsOwnLogin, endsAllLogins bool

	// statusInOpenMesh is the refusal of a mesh without accounts, if that is neither 401 nor 403.
	statusInOpenMesh int
}

var routeVariables = map[string]string{
	"name": "app", "reference": "absent", "digest": anyDigest, "id": "absent", "nonce": strings.Repeat("A", 26), "member": "n2",
	"account": "shop+absent", "team": "shop", "site": "absent", "token": "absent", "file": "absent.css",
}

func inAdminAPI(requests ...string) []string {
	for i, request := range requests {
		requests[i] = strings.Replace(request, " ", " /flotilla/v1", 1)
	}
	return requests
}

func listRegistryAccess() []accessRows {
	return []accessRows{
		{needs: anyOf{0}, requests: []string{"GET /healthz", "GET /readyz", "GET /metrics", "GET /v2/_flotilla/mesh/probe"}},
		// The login is in the body, which these requests lack.
		{needs: anyOf{0}, requests: []string{"POST /token", "POST /v2/token"}},
		// No token can be exchanged for another.
		{needs: anyOf{isDirect, showsNothing}, requests: []string{"GET /token", "GET /v2/token"}},
		{needs: anyOf{isAccepted}, requests: []string{"GET /v2/" + admin.ProbeRepository + "/manifests/" + admin.ProbeTagPrefix + "{nonce}"}},
		{needs: anyOf{isLoggedIn, isSite, inOpenMesh}, requests: []string{"GET /v2", "GET /v2/", "GET /v2/_oci/ext/discover"}},
		{needs: anyOf{isAccepted, isSite}, requests: []string{"GET /v2/_catalog", "GET /v2/_catalog/"}},
		{needs: anyOf{mayList, isSite}, requests: []string{"GET /v2/_catalog"}, shows: []string{`"app"`}},
		{needs: anyOf{mayList, isSite}, requests: []string{"GET /v2/{name}/tags/list"}},
		{needs: anyOf{mayPull, isSite}, requests: []string{
			"GET /v2/{name}/manifests/{reference}", "GET /v2/{name}/blobs/{digest}", "GET /v2/{name}/referrers/{digest}", "GET /v2/{name}/_oci/ext/discover",
		}},
		{needs: anyOf{mayPush}, requests: []string{
			"PUT /v2/{name}/manifests/{reference}", "POST /v2/{name}/blobs/uploads?digest=invalid", "GET /v2/{name}/_flotilla/push/check",
			"GET /v2/{name}/blobs/uploads/{id}", "PATCH /v2/{name}/blobs/uploads/{id}", "PUT /v2/{name}/blobs/uploads/{id}", "DELETE /v2/{name}/blobs/uploads/{id}",
		}},
		{needs: anyOf{mayDelete}, requests: []string{"DELETE /v2/{name}/manifests/{reference}", "DELETE /v2/{name}/blobs/{digest}"}},
		{needs: anyOf{isAccount, isOperator, inOpenMesh}, requests: []string{"GET /v2/_flotilla/mesh/status"}},
		{needs: anyOf{mayAdminister, inOpenMesh}, requests: []string{"GET /metrics"}, shows: []string{"up 1"}},
	}
}

func listImageAccess() []accessRows {
	const batch = `POST /tags/batch {"tags":[{"repository":"app","image":"absent","tag":"new"}]}`
	const deletion = `POST /deletions {"targets":[{"repository":"app","all":true}]}`
	return []accessRows{
		{needs: anyOf{isAccepted}, requests: inAdminAPI("GET /registries")},
		{needs: anyOf{isAccepted, isOperator}, requests: inAdminAPI("GET /images", "GET /history", "GET /space", "GET /releases", "GET /releases/rollback"), needsFakes: true},
		{needs: anyOf{mayList, isOperator}, requests: inAdminAPI("GET /images", "GET /history", "GET /space"), shows: []string{`"app"`}},
		{needs: anyOf{}, requests: inAdminAPI("GET /images?repo=other"), shows: []string{`"app"`}},
		{needs: anyOf{mayList, isOperator}, requests: inAdminAPI("GET /releases"), shows: []string{"lists app"}, needsFakes: true},
		{needs: anyOf{mayList | isAccount, isOperator}, requests: inAdminAPI("GET /history"), shows: []string{`"` + root + `"`}},
		{needs: anyOf{isAccount, isOperator}, requests: inAdminAPI("GET /releases"), shows: []string{"sees accounts"}, needsFakes: true},
		{needs: anyOf{isAccount, isOperator, inOpenMesh}, requests: inAdminAPI("GET /releases"), shows: []string{"counts sites"}, needsFakes: true},
		{needs: anyOf{mayList | mayPush, isOperator}, requests: inAdminAPI("GET /space"), shows: []string{"quota of app"}, needsFakes: true},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI("GET /space?n=9"), shows: []string{"424242"}},

		{needs: anyOf{mayPull, isOperator}, requests: inAdminAPI("GET /where", "GET /inspect/file")},
		{needs: anyOf{mayPull, mayAudit, isOperator}, requests: inAdminAPI("GET /inspect")},
		{needs: anyOf{mayPull, isOperator}, requests: inAdminAPI("POST /where")},
		{needs: anyOf{isAccount, isOperator, inOpenMesh}, requests: inAdminAPI("POST /where?repo=public&ref=absent")},
		{needs: anyOf{mayList, isOperator}, requests: inAdminAPI("GET /tags", "GET /space/untagged", "GET /undelete")},
		{needs: anyOf{mayPush, isOperator}, requests: inAdminAPI("PUT /tags", batch, `POST /releases/rollback {"plan":"p1"}`), needsFakes: true},
		{needs: anyOf{mayDelete, isOperator}, requests: inAdminAPI("DELETE /tags")},
		{needs: anyOf{mayPush | mayPull, isOperator}, requests: inAdminAPI(`POST /tags/promote {"from":"app","image":"absent","repository":"app","tag":"new"}`)},
		{needs: anyOf{mayPush, isOperator}, requests: inAdminAPI(`POST /tags/promote {"from":"public","image":"absent","repository":"app","tag":"new"}`)},
		{needs: anyOf{mayDelete | mayList, isOperator}, requests: inAdminAPI(deletion), needsFakes: true},
		{needs: anyOf{mayPush | mayList, isOperator}, requests: inAdminAPI("POST /undelete"), needsFakes: true},
		{needs: anyOf{mayPush | mayList | mayDelete, isOperator}, requests: inAdminAPI("POST /undelete?repo=app&ref=image"), needsFakes: true},

		{needs: anyOf{isAccount, isOperator, inOpenMesh}, requests: inAdminAPI(
			"GET /status", "GET /machines", "GET /vulnerabilities", "GET /transfer", "POST /transfer", "DELETE /transfer",
		)},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI("GET /status"), shows: []string{"digest"}},
		{needs: anyOf{mayAudit, isScanRobot, inOpenMesh}, requests: inAdminAPI("GET /scan-targets"), needsFakes: true},
		{needs: anyOf{mayPull, mayAudit, isOperator}, requests: inAdminAPI("GET /vulnerabilities"), shows: []string{"reads app"}, needsFakes: true},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI("GET /vulnerabilities"), shows: []string{"sees places"}, needsFakes: true},
		{needs: anyOf{mayAudit, mayPush}, requests: inAdminAPI("GET /vulnerabilities"), shows: []string{"sees sites of app"}, needsFakes: true},

		{needs: anyOf{mayAdminister, reportsMachines, inOpenMesh}, requests: inAdminAPI("POST /machines")},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI("GET /machines"), shows: []string{"foreign-machine", "foreign-image", "runs-app"}, needsFakes: true},
		{needs: anyOf{mayAudit, mayPull}, requests: inAdminAPI("GET /machines"), shows: []string{"image-of-app"}, needsFakes: true},
		{needs: anyOf{mayAudit, reportsMachines, inOpenMesh}, requests: inAdminAPI("GET /machines"), shows: []string{"own-machine", "own-image"}, needsFakes: true},
	}
}

func listSiteAccess() []accessRows {
	const where, forecast = "GET /site-where?repo=app&ref=v1", "GET /site-forecast?image=app:v1"
	largestForecast := forecast + strings.Repeat("&image=app:v1", admin.MaxForecastImages-1)
	siteNames := []string{"lacking-site", "idle-site", "lingering-site", "indirect-site", "using-site", "unknown-site", "late-site"}
	return []accessRows{
		// The token is in the body, which this request lacks.
		{needs: anyOf{0}, requests: inAdminAPI("POST /edge/enrol"), needsFakes: true},
		{needs: anyOf{isSite}, requests: inAdminAPI("GET /edge/list?wait=invalid", "PUT /edge/report", "PUT /edge/logbook", "POST /edge/manifests"), needsFakes: true, statusInOpenMesh: 503},
		{needs: anyOf{mayAudit, mayPush | isAccount}, requests: inAdminAPI(where, forecast, "GET /site-forecast?image=app", "GET /site-forecast?image=app@"+anyDigest, largestForecast)},
		{needs: anyOf{mayAudit}, requests: inAdminAPI(forecast+"&image=public:v1", largestForecast+"&image=app:v1", "GET /site-forecast?site=*")},
		{needs: anyOf{mayAudit}, requests: inAdminAPI(where), shows: siteNames, needsFakes: true},
		{needs: anyOf{mayAudit}, requests: inAdminAPI(forecast), shows: []string{"named-site"}, needsFakes: true},
		{needs: anyOf{mayAudit, mayPush | mayList | isAccount}, requests: inAdminAPI(forecast), shows: []string{"app:earlier"}, needsFakes: true},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI("GET /releases"), shows: []string{"sees site names"}, needsFakes: true},

		// At the upstream, other rights decide who pushes. So the right to pull suffices, but not to search for names.
		{needs: anyOf{mayAudit, mayPull | isAccount, mayPush | isAccount}, needsFakes: true, requests: inAdminAPI(
			"GET /site-where?repo=mirrored&ref=v1", "GET /site-forecast?image=short:v1",
			"GET /site-where?repo=mirrored&ref=v1&site=shop-1", "GET /site-where?repo=mirrored&ref=v1&site=pinned-*",
		)},
		{needs: anyOf{mayAudit, mayPush | isAccount}, needsFakes: true, requests: inAdminAPI(
			"GET /site-where?repo=mirrored&ref=v1&site=s*", "GET /site-forecast?image=short:v1&site=s*",
		)},
	}
}

func listManagementAccess() []accessRows {
	return []accessRows{
		{needs: anyOf{mayAudit, inOpenMesh}, requests: inAdminAPI(
			"GET /quotas", "GET /retention", "GET /blocks", "GET /pins", "GET /pins/status", "GET /upstreams", "GET /syncs", "GET /syncs/status",
			"GET /edge/status", "GET /edge/link", "GET /webhooks", "GET /webhooks/status",
		)},
		{needs: anyOf{mayAudit}, requests: inAdminAPI(
			"GET /secrets", "GET /broken", "GET /gc", "GET /statehash", "GET /bucket", "GET /bucket/blobs", "GET /bundles/inventory", "GET /bundles/trust",
			"GET /audit", "GET /policy", "GET /sites", "GET /sites/{site}", "GET /site-resume", "GET /site-trust", "GET /site-tokens", "GET /site-pins",
			"GET /site-usage", "GET /site-log", "GET /site-history",
		)},
		{needs: anyOf{mayAdminister}, requests: inAdminAPI(
			"PUT /quotas", "DELETE /quotas", "GET /verify", "POST /retention/confirm", "POST /gc", "PUT /gc/untagged", "POST /scrub", "POST /diagnostics",
			"DELETE /members/{member}", "PUT /members/{member}/drain", "DELETE /members/{member}/drain",
			"PUT /settings/copies", "PUT /settings/survive", "PUT /settings/main-zone", "DELETE /settings/main-zone",
			"POST /secrets/theft", "POST /secrets/accepted", "POST /broken/rollback", "POST /blocks", "DELETE /blocks",
			"POST /backup", "POST /backup/confirm", "POST /bucket/check", "POST /bucket/saves", "PUT /bucket/saves",
			"POST /restore", "GET /restore/tags", "PUT /restore/tags", "PUT /restore/blob", "POST /restore/blob", "PUT /restore/manifest",
			"POST /bundles/export", "POST /bundles/import", "POST /bundles/key", "PUT /bundles/trust", "DELETE /bundles/trust",
			"PUT /accounts/{account}/groups", "PUT /accounts/{account}/admin", "DELETE /accounts/{account}/admin", "DELETE /accounts/{account}/passwords",
			"POST /blocked-names", "DELETE /blocked-names", "POST /released-names", "POST /teams", "DELETE /teams/{team=absent}", "PUT /policy invalid",
			"POST /pins", "DELETE /pins", "POST /pins/check", "PUT /edge/link",
			"POST /sites", "PATCH /sites", "DELETE /sites/{site}", "POST /site-losses", "POST /site-inventory", "POST /site-pause", "POST /site-resume",
			"PATCH /site-trust", "POST /site-tokens", "DELETE /site-tokens/{token}", "POST /site-pins", "DELETE /site-pins",
			"POST /upstreams", "PATCH /upstreams", "DELETE /upstreams", "PUT /upstreams/offline", "DELETE /upstreams/offline", "POST /upstreams/admit",
			"PUT /upstreams/takeover", "DELETE /upstreams/takeover", "POST /syncs", "PATCH /syncs", "DELETE /syncs", "POST /syncs/run",
			"POST /webhooks", "PATCH /webhooks", "DELETE /webhooks", "POST /webhooks/replay", "POST /webhooks/test",
		)},
		{needs: anyOf{mayAdminister}, requests: inAdminAPI("DELETE /tokens"), endsAllLogins: true},
		{needs: anyOf{isOperator}, requests: inAdminAPI("GET /failover", "POST /failover")},

		{needs: anyOf{mayAudit, managesShop, managesBank}, requests: inAdminAPI("GET /accounts", "GET /teams")},
		{needs: anyOf{mayAudit, managesShop}, requests: inAdminAPI("GET /accounts", "GET /teams"), shows: []string{`"shop+ci"`}},
		{needs: anyOf{mayAudit}, requests: inAdminAPI("GET /accounts"), shows: []string{`"user-none"`}},
		{needs: anyOf{mayAdminister, managesShop}, requests: inAdminAPI(
			`POST /accounts {"name":"shop+ci","kind":"robot"}`, "DELETE /accounts/{account}", "POST /accounts/{account}/secret {}",
			"POST /accounts/{account}/secrets {}", "DELETE /accounts/{account}/secrets/old", "PUT /teams/{team}/rules {}",
		)},
		{needs: anyOf{mayAdminister}, requests: inAdminAPI(
			`POST /accounts {"name":"root","kind":"robot"}`, "DELETE /accounts/{account=absent}", "POST /accounts/{account=absent}/secret {}",
			"POST /accounts/{account=absent}/secrets {}", "DELETE /accounts/{account=absent}/secrets/old", "PUT /teams/{team=absent}/rules {}",
		)},
		{needs: anyOf{isAccount | isDirect, isOperator}, requests: inAdminAPI("GET /access")},
		{needs: anyOf{mayAudit}, requests: inAdminAPI("GET /access?repo=app&account=other")},
		{needs: anyOf{mayAudit, managesShop}, requests: inAdminAPI("GET /access?repo=shop/app&account=other")},
		{needs: anyOf{isUser | isDirect, isOperator}, requests: inAdminAPI("POST /password {}")},
		{needs: anyOf{isWorkload}, requests: inAdminAPI("POST /tokens/exchange")},
	}
}

// The pages of images have no path in the route table, because a function matches them.
var imagePages = []string{"GET /images/app", "GET /images/app:v1"}

func listPageAccess() []accessRows {
	const image = "?repo=app&ref=" + anyDigest
	withSession := func(needs anyOf, requests ...string) accessRows {
		for i := range needs {
			needs[i] |= hasSession
		}
		return accessRows{needs: needs, requests: requests, statusInOpenMesh: 404}
	}
	return []accessRows{
		{needs: anyOf{0}, requests: []string{"GET /web/{file}", "GET /login", "POST /login", "GET /login/sso"}},
		// No credential stands in for a login that has begun in this browser.
		{needs: anyOf{}, requests: []string{"GET /login/sso/callback"}, statusInOpenMesh: 404},
		{needs: anyOf{0}, requests: []string{"POST /logout"}, endsOwnLogin: true},
		{needs: anyOf{isAccepted, isRefused}, requests: []string{"GET /"}},
		{needs: anyOf{isAccepted}, requests: []string{"GET /images", "GET /images/", "GET /activity?n=1", "GET /space", "GET /releases"}},
		{needs: anyOf{mayList}, requests: []string{"GET /images", "GET /activity?n=1", "GET /space"}, shows: []string{"/app"}},
		{needs: anyOf{mayList}, requests: []string{imagePages[0], "GET /space/{name}"}},
		{needs: anyOf{mayPull}, requests: []string{"GET /download", "POST /fetch"}},
		{needs: anyOf{mayPull, mayAudit | isAccount}, requests: []string{imagePages[1]}},
		{needs: anyOf{isAccount, inOpenMesh}, requests: []string{"POST /fetch?repo=public&ref=absent"}},
		{needs: anyOf{mayPush}, requests: []string{"POST /tags/set", "POST /tags/promote" + image + "&from=public&tag=new"}},
		{needs: anyOf{mayPush}, requests: []string{"GET /releases/rollback", "POST /releases/rollback?plan=p1"}, needsFakes: true},
		{needs: anyOf{mayPush | mayPull}, requests: []string{"GET /tags/set/preview" + image + "&to=new", "POST /tags/promote" + image + "&from=app&tag=new"}},
		{needs: anyOf{mayPush | mayList}, requests: []string{"POST /undelete"}, needsFakes: true},
		{needs: anyOf{mayDelete}, requests: []string{"GET /tags/delete/preview", "POST /tags/delete"}},
		{needs: anyOf{isAccount, isOperator, inOpenMesh}, requests: []string{"GET /vulnerabilities"}},
		{needs: anyOf{mayAudit, inOpenMesh}, requests: []string{
			"GET /pins", "GET /blocks", "GET /retention", "GET /sites", "GET /sites/{site}", "GET /upstreams", "GET /webhooks", "GET /access",
		}},
		{needs: anyOf{mayAudit}, requests: []string{"GET /audit"}},

		withSession(anyOf{isAccount}, "GET /account"),
		withSession(anyOf{isUser}, "POST /account form=password"),
		withSession(anyOf{isOfProvider}, "POST /account form=revoke-password&label=absent"),
		withSession(anyOf{isFromProvider}, "POST /account form=issue-password&label=taken&version=VERSION"),
		withSession(anyOf{mayAudit, managesShop, managesBank}, "GET /teams"),
		withSession(anyOf{mayAudit, managesShop}, "GET /teams/{team}", "GET /robots/{account}"),
		withSession(anyOf{mayAdminister, managesShop},
			"POST /teams/{team} form=add-robot&name=ci", "POST /teams/{team} form=save-rule", "POST /teams/{team} form=remove-rule",
			"POST /teams/{team} form=move-rule-up", "POST /teams/{team} form=preview-rule-removal",
			"POST /robots/{account} form=rotate", "POST /robots/{account} form=revoke-old", "POST /robots/{account} form=remove",
		),
		withSession(anyOf{mayAdminister},
			"POST /teams form=add-robot&name=root", "GET /rollout/pause", "GET /rollout/resume", "GET /rollout/recall",
			"POST /rollout/pause form=pause-sites", "POST /rollout/resume form=resume-sites", "POST /rollout/recall form=add-block",
		),
	}
}

func listAllAccess() []accessRows {
	return slices.Concat(listRegistryAccess(), listImageAccess(), listSiteAccess(), listManagementAccess(), listPageAccess())
}

func TestEachRightOpensExactlyItsOperations(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newRightsMesh(t)
		m.checkAccess(t, m.listSendersWithPasswords())
	})
}

func TestEachWayOfLoggingInOpensExactlyItsOperations(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newRightsMesh(t)
		m.checkAccess(t, m.listSendersOfOtherWays())
	})
}

func TestAMeshWithoutAccountsOpensNoManagement(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newOpenRightsMesh(t)
		has := repositoryRights | isAccepted | showsNothing | inOpenMesh
		m.checkAccess(t, []*sender{{name: "a client of a mesh without accounts", traitsAt: everywhere(has), logIn: showNothing}})
	})
}

func (m *rightsMesh) checkAccess(t *testing.T, senders []*sender) {
	const maxFailures = 20
	failures := 0
	for _, rows := range listAllAccess() {
		for _, text := range rows.requests {
			request := parseAccessRequest(text)
			for _, s := range senders {
				if s.current == nil {
					login := s.logIn()
					s.current = &login
				}

				has := s.traitsAt(request.path)
				settingsBefore := m.catalog.SettingsVersion()
				got := m.send(s, rows.needsFakes, request)
				isChanged := m.catalog.SettingsVersion() != settingsBefore

				if problem := rows.judge(has, got, isChanged); problem != "" {
					t.Errorf("%.200s by %s: got %d %.200q, but %s", text, s.name, got.status, got.body, problem)
					failures++
				}
				if failures == maxFailures {
					t.FailNow()
				}
				if isChanged && rows.endsOwnLogin {
					s.current = nil
				}
				if isChanged && rows.endsAllLogins {
					for _, other := range senders {
						other.current = nil
					}
				}
			}
		}
	}
}

// judge returns what is wrong with a response, or "".
func (rows accessRows) judge(has trait, got reply, hasChangedSettings bool) string {
	isWanted := rows.needs.isMetBy(has)
	isRefusal := got.status == http.StatusUnauthorized || got.status == http.StatusForbidden ||
		strings.HasPrefix(got.header.Get("Location"), "/login?") || (has&inOpenMesh != 0 && got.status == rows.statusInOpenMesh)
	isFailure := !isRefusal && (got.status >= 500 || got.status == http.StatusTooManyRequests)

	switch {
	case isFailure:
		return "want a decision"
	case isWanted && isRefusal:
		return "want it open"
	case !isWanted && !isRefusal && rows.shows == nil:
		return "want a refusal"
	case got.status == http.StatusUnauthorized && got.header.Get("WWW-Authenticate") == "" && got.header.Get("Content-Type") == "application/json":
		return "want a challenge"
	case isRefusal && hasChangedSettings:
		return "the refused request has changed a setting"
	}

	for _, text := range rows.shows {
		switch isShown := strings.Contains(got.body, text); {
		case isWanted && !isShown:
			return "want it to show " + text
		case !isWanted && isShown:
			return "want it to hide " + text
		}
	}
	return ""
}

type accessRequest struct {
	route                     string // "METHOD /path", as in the route table
	method, path, query, body string
}

var routeVariable = regexp.MustCompile(`\{(\w+)(?:=(\w+))?\}`)

// defaultQueryOf names an absent image, as far as the route accepts those parameters.
func defaultQueryOf(route string) string {
	query := url.Values{"repo": {"app"}, "ref": {"absent"}}
	if op, isDeclared := declaredOperations()[route]; isDeclared && !strings.HasPrefix(route, "GET ") {
		maps.DeleteFunc(query, func(name string, _ []string) bool { return !slices.Contains(op.Params, name) })
	}
	return query.Encode()
}

var declaredOperations = sync.OnceValue(openapi.Operations)

func parseAccessRequest(text string) accessRequest {
	method, rest, _ := strings.Cut(text, " ")
	target, body, _ := strings.Cut(rest, " ")
	template, query, hasQuery := strings.Cut(target, "?")
	path := routeVariable.ReplaceAllStringFunc(template, func(variable string) string {
		match := routeVariable.FindStringSubmatch(variable)
		if match[2] != "" {
			return match[2]
		}
		return routeVariables[match[1]]
	})
	route := method + " " + routeVariable.ReplaceAllString(template, "{$1}")
	if !hasQuery {
		query = defaultQueryOf(route)
	}
	return accessRequest{route: route, method: method, path: path, query: query, body: body}
}

func TestEveryOperationHasARowOfAccess(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		operations, pages, err := api.ListRouteTable()
		if err != nil {
			t.Fatal(err)
		}

		m := newOpenRightsMesh(t)
		unnamedPages := slices.Clone(imagePages)
		for _, page := range pages {
			if page == "" && len(unnamedPages) > 0 {
				_, page, _ = strings.Cut(unnamedPages[0], " ")
				unnamedPages = unnamedPages[1:]
			}
			if page == "" {
				t.Fatal("a function matches a new page; add its path to imagePages")
			}

			path := parseAccessRequest("OPTIONS " + page).path
			allowed := ask(m.plain, "OPTIONS", path+"?repo=app", head{"Accept": "text/html"}, "").want(t, 200, nil).header.Get("Allow")
			for method := range strings.SplitSeq(strings.Replace(allowed, ", HEAD", "", 1), ", ") {
				operations = append(operations, method+" "+page)
			}
		}

		hasRow := map[string]bool{}
		for _, rows := range listAllAccess() {
			for _, text := range rows.requests {
				request := parseAccessRequest(text)
				if !slices.Contains(operations, request.route) {
					t.Errorf("the row %s is for no operation of the route table", text)
				}
				form, _, _ := strings.Cut(request.body, "&")
				hasRow[form] = true
				hasRow[request.route] = hasRow[request.route] || rows.shows == nil
			}
		}
		for _, operation := range slices.Concat(operations, listForms(t)) {
			if !hasRow[operation] {
				t.Errorf("no row of listAllAccess says who may use %s", operation)
			}
		}
	})
}

// listForms returns "form=NAME" for each form of a page. The router has them only within closures, so it reads the source.
func listForms(t *testing.T) (forms []string) {
	paths, err := filepath.Glob("page_*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			literal, isLiteral := n.(*ast.CompositeLit)
			if !isLiteral {
				continue
			}
			if name, isNamed := literal.Type.(*ast.Ident); !isNamed || name.Name != "formHandlers" {
				continue
			}
			for _, element := range literal.Elts {
				key := element.(*ast.KeyValueExpr).Key.(*ast.BasicLit)
				forms = append(forms, "form="+strings.Trim(key.Value, `"`))
			}
		}
	}
	if len(forms) == 0 {
		t.Fatal("found no literal of the type formHandlers")
	}
	return forms
}
