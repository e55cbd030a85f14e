package api_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// settingsAge says how current a node's settings are, or must be.
type settingsAge int

const (
	noSettingsYet  settingsAge = iota // the node is joining
	storedSettings                    // they are from before a restart, and the mesh does not answer
	syncedSettings
)

// middlewareCases have what each middleware does beside its decision, which listAllAccess has.
var middlewareCases = map[string]struct {
	action     string
	needs      settingsAge
	scope      string // in the challenge
	isRepeated bool   // after the body has arrived
}{
	"pull":               {"pull", storedSettings, "repository:app:pull", true},
	"list":               {"list", storedSettings, "repository:app:pull", true},
	"push":               {"push", syncedSettings, "repository:app:pull,push", true},
	"delete":             {"delete", syncedSettings, "repository:app:delete", true},
	"rights in the body": {"delete", syncedSettings, "", false},
	"optional login":     {"list", storedSettings, "registry:catalog:*", false},
	"login":              {"enter", storedSettings, "", false},
	"account":            {"enter", noSettingsYet, "", false},
	"account after sync": {"admin", syncedSettings, "", true},
	"admin":              {"admin", syncedSettings, "", true},
	"admin unless open":  {"admin", syncedSettings, "", true},
	"machine":            {"report", storedSettings, "", true},
}

// cutOffSettings cannot reach the mesh.
type cutOffSettings struct{ settings.Store }

func (cutOffSettings) Sync(context.Context) error { return oci.ErrUnavailable }

// restart returns the configuration of n with a new Authority, which has the site shop-1.
func (n *node) restart(t *testing.T, age settingsAge, siteSecret string) api.Config {
	t.Helper()
	authConfig := auth.Config{
		Settings: api.Settings(n.catalog), Mesh: func() string { return n.catalog.Cluster().ID }, Cost: 4, Now: n.now, Log: slog.New(slog.DiscardHandler),
		LookupSite: func(string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(siteSecret)}, true, nil
		},
	}
	if age < syncedSettings {
		authConfig.Settings = cutOffSettings{authConfig.Settings}
	}
	if age < storedSettings {
		authConfig.Mesh = func() string { return "" }
	}

	cfg := n.cfg
	cfg.Fleet = fakeRightsFleet{}
	var err error
	cfg.Auth, err = auth.New(authConfig)
	requireSuccess(t, err)
	return cfg
}

func checkAccess(cfg api.Config, middleware, method string, h head) (api.Admission, http.Header) {
	r := httptest.NewRequest(method, "/v2/app/tags/list", nil)
	for name, value := range h {
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	return api.CheckAccess(cfg, middleware, w, r), w.Header()
}

func (c credential) toHead() head { return head{"Authorization": c.authorization} }

// sessionOf returns the cookie of a login to the pages.
func (n *node) sessionOf(t *testing.T, name string) head {
	r := httptest.NewRequest("POST", "/login", strings.NewReader("username="+name+"&password="+strings.Repeat(name, 3)))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	_, cookie, err := n.auth.BeginSession(httptest.NewRecorder(), r, false)
	requireSuccess(t, err)
	return head{"Cookie": cookie.Name + "=" + cookie.Value}
}

// A node that has just started may have settings that grant what has been revoked since.
func TestAccessNeedsSettingsThatAreCurrentEnough(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		secret := sitelist.NewSecret()
		want := func(middleware, method string, h head, needs settingsAge) {
			t.Helper()
			for age := range syncedSettings + 1 {
				got, _ := checkAccess(n.restart(t, age, secret), middleware, method, h)
				if isUnavailable := errors.Is(got.Err, oci.ErrUnavailable); isUnavailable != (age < needs) || (got.Err != nil && !isUnavailable) {
					t.Errorf("%s for %s with settings of the age %d: got %v; it needs the age %d", method, middleware, age, got.Err, needs)
				}
			}
		}

		for middleware, row := range middlewareCases {
			want(middleware, "GET", as(root), row.needs)
		}
		want("site", "GET", showPassword(sitelist.Credentials("shop-1", secret)).toHead(), storedSettings)
		want("session", "GET", n.sessionOf(t, root), storedSettings)
		want("session", "POST", n.sessionOf(t, root), syncedSettings)

		if got, _ := checkAccess(n.restart(t, storedSettings, secret), "enrolment", "POST", nil); !errors.Is(got.Err, oci.ErrUnavailable) {
			t.Errorf("an enrolment with stored settings: got %v, want %v", got.Err, oci.ErrUnavailable)
		}

		if got, _ := checkAccess(n.restart(t, storedSettings, secret), "admin", "GET", nil); !errors.Is(got.Err, oci.ErrUnavailable) {
			t.Errorf("management without credentials, with stored settings: got %v, want %v", got.Err, oci.ErrUnavailable)
		}

		submitForm(servePages(t, n.restart(t, storedSettings, secret)), "/releases/rollback", n.sessionOf(t, root), "").want(t, 503, nil)

		// Without its settings, a node would see no accounts.
		open := newNode(t, nil)
		for age, isAdmitted := range map[settingsAge]bool{noSettingsYet: false, storedSettings: true} {
			if got, _ := checkAccess(open.restart(t, age, secret), "admin unless open", "GET", nil); (got.Err == nil) != isAdmitted {
				t.Errorf("an anonymous client with settings of the age %d and without accounts: got %v, want it admitted: %t", age, got.Err, isAdmitted)
			}
		}
	})
}

func TestAccessChecksNameChallengeAndRepeat(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		rechecks := map[string]func() (http.Header, error){}
		for middleware, row := range middlewareCases {
			got, header := checkAccess(n.cfg, middleware, "GET", as(root))
			if got.Err != nil || got.Action != row.action || got.Account != root || got.Recheck() != nil {
				t.Errorf("%s by root: got %+v, want it admitted and logged as %s", middleware, got, row.action)
			}
			rechecks[middleware] = func() (http.Header, error) { return header, got.Recheck() }

			refusal, challenge := checkAccess(n.cfg, middleware, "GET", head{"Authorization": "Bearer wrong"})
			_, scope, _ := strings.Cut(challenge.Get("WWW-Authenticate"), `scope="`)
			scope, _, _ = strings.Cut(scope, `"`)
			if !errors.Is(refusal.Err, oci.ErrUnauthorized) || challenge.Get("WWW-Authenticate") == "" || scope != row.scope {
				t.Errorf("%s with a wrong token: got %v and %v, want a challenge with the scope %q", middleware, refusal.Err, challenge, row.scope)
			}
		}
		session, _ := checkAccess(n.cfg, "session", "POST", n.sessionOf(t, root))
		if session.Err != nil || session.Action != "manage" || session.Recheck() != nil {
			t.Errorf("a form of root: got %+v, want it admitted and logged as manage", session)
		}

		_, _, err := api.Document(n.catalog, n.auth, nil).Apply(t.Context(), []byte("settings: {machineAccounts: [root]}"), settings.ApplyOptions{})
		requireSuccess(t, err)
		_, err = n.auth.SetPassword(t.Context(), "test", root, "another password")
		requireSuccess(t, err)

		for middleware, row := range middlewareCases {
			header, err := rechecks[middleware]()
			if errors.Is(err, oci.ErrUnauthorized) != row.isRepeated || (header.Get("WWW-Authenticate") != "") != row.isRepeated {
				t.Errorf("%s after a change of the password: got %v and %v, want a challenge: %t", middleware, err, header, row.isRepeated)
			}
		}
		if err := session.Recheck(); !errors.Is(err, oci.ErrUnauthorized) {
			t.Errorf("a form after a change of the password: got %v, want %v", err, oci.ErrUnauthorized)
		}
	})
}

func TestAuditorMayUseOnlyTheMethodsThatRead(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.apply(t, `rules: [{who: [bob], repositories: ["**"], allow: [audit]}]`)
		for method, want := range map[string]error{"GET": nil, "HEAD": nil, "POST": oci.ErrDenied} {
			if got, _ := checkAccess(n.cfg, "admin unless open", method, as(bob)); !errors.Is(got.Err, want) {
				t.Errorf("%s by an auditor: got %v, want %v", method, got.Err, want)
			}
		}
	})
}

func TestRoutesForAccountsInAMeshWithoutThem(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, withSecret)
		for _, c := range []struct {
			middleware string
			header     head
			want       error
		}{
			{middleware: "account after sync", want: oci.ErrUnauthorized},
			{middleware: "account", header: head{"Authorization": "Bearer 1.bad"}},
			{middleware: "session", header: head{"Cookie": auth.EndSession(false).Name + "=old"}, want: oci.ErrNotFound},
		} {
			if got, _ := checkAccess(n.cfg, c.middleware, "POST", c.header); !errors.Is(got.Err, c.want) {
				t.Errorf("%s with %v: got %v, want %v", c.middleware, c.header, got.Err, c.want)
			}
		}
	})
}

func TestWhoCountsAgainstARateLimit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, withSecret)
		_, _, err := n.auth.AddUser(t.Context(), "test", root, strings.Repeat(root, 3), true)
		requireSuccess(t, err)
		n.apply(t, "limits: {accountRequests: 0.01, addressRequests: 0.01}")

		for name, row := range map[string]struct {
			middleware, path string
			header           head
			account          string
			isLimited        bool
		}{
			"an account":                {"admin", "/", as(root), root, true},
			"a wrong token":             {"admin", "/", head{"Authorization": "Bearer wrong"}, "anonymous", true},
			"the mesh's secret":         {"admin", "/", head{"Authorization": "Bearer 1.good"}, auth.OperatorName, false},
			"another secret":            {"admin", "/", head{"Authorization": "Bearer 1.bad"}, "anonymous", true},
			"the secret without Bearer": {"admin", "/", head{"Authorization": "1.good"}, "anonymous", true},
			"an enrolment":              {"enrolment", "/", as(root), "anonymous", true},
			"an anonymous request":      {"login", "/v2/_oci/ext/discover", nil, "anonymous", true},
			"the start of a login":      {"login", "/v2/", nil, "anonymous", false},
			"a login there":             {"login", "/v2/", as(root), root, true},
		} {
			cfg := n.restart(t, syncedSettings, "")
			var got api.Admission
			w := httptest.NewRecorder()
			for range 2 {
				r := httptest.NewRequest("GET", row.path, nil)
				r.Header.Set("Authorization", row.header["Authorization"])
				got = api.CheckAccess(cfg, row.middleware, w, r)
			}

			isLimited := errors.Is(got.Err, oci.ErrTooManyRequests) && w.Header().Get("Retry-After") != ""
			if isLimited != row.isLimited || got.Account != row.account {
				t.Errorf("the second request of %s: got %+v; want it logged as %s, and limited: %t", name, got, row.account, row.isLimited)
			}
		}
	})
}

// mirrorOfApp mirrors the repository app.
type mirrorOfApp struct {
	apitest.Mirror
	refusal *error
}

func (mirrorOfApp) Resolve(_, name string) (string, bool) { return name, name == "app" }
func (m mirrorOfApp) Pushes(string) error                 { return *m.refusal }

func TestCredentialsInAMirroredRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		var refusal error
		mirrored := n.cfg
		mirrored.Mirror = mirrorOfApp{refusal: &refusal}
		ofUpstream := showPassword("ann", "the upstream's password").toHead()

		if got, _ := checkAccess(mirrored, "pull", "GET", as(root)); got.Err != nil || got.Account != root {
			t.Errorf("a private mirror with root's password: got %+v, want root admitted", got)
		}
		n.apply(t, "anonymous: {pull: [app]}")
		for middleware, isIgnored := range map[string]bool{"pull": true, "list": true, "page": false, "push": false, "delete": false} {
			if got, _ := checkAccess(mirrored, middleware, "GET", ofUpstream); (got.Err == nil) != isIgnored || got.Account != "anonymous" || got.Action == "" {
				t.Errorf("%s in a public mirror with the upstream's password: got %+v, want it ignored: %t", middleware, got, isIgnored)
			}
		}
		if got, _ := checkAccess(n.cfg, "pull", "GET", ofUpstream); !errors.Is(got.Err, oci.ErrUnauthorized) {
			t.Errorf("an own public repository with a wrong password: got %v, want %v", got.Err, oci.ErrUnauthorized)
		}

		push, _ := checkAccess(mirrored, "push", "PUT", as(root))
		refusal = oci.ErrDenied
		if err := push.Recheck(); push.Err != nil || !errors.Is(err, oci.ErrDenied) {
			t.Errorf("a push during which the upstream comes back: got %v and then %v, want it admitted and then denied", push.Err, err)
		}

		// A client must not be asked to log in for a push that must fail.
		if got, _ := checkAccess(mirrored, "push", "PUT", ofUpstream); !errors.Is(got.Err, oci.ErrDenied) {
			t.Errorf("a push to a mirror with a wrong password: got %v, want %v", got.Err, oci.ErrDenied)
		}

		// A mesh without accounts has no anonymous section, but is as public.
		joining := newNode(t, nil).restart(t, noSettingsYet, "")
		joining.Mirror = mirrored.Mirror
		if got, _ := checkAccess(joining, "pull", "GET", nil); !errors.Is(got.Err, oci.ErrUnavailable) {
			t.Errorf("a pull from a mirror at a node without settings: got %v, want %v", got.Err, oci.ErrUnavailable)
		}
	})
}

func TestWhatASiteLearnsBeforeItsLogin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		secret := sitelist.NewSecret()
		cfg := n.restart(t, syncedSettings, secret)
		for name, row := range map[string]struct {
			header         head
			want           error
			action, meshID string
		}{
			"an anonymous client": {nil, oci.ErrUnauthorized, "follow", n.catalog.Cluster().ID},
			"an account":          {as(root), oci.ErrDenied, "follow", ""},
			"a site":              {showPassword(sitelist.Credentials("shop-1", secret)).toHead(), nil, "", ""},
		} {
			got, header := checkAccess(cfg, "site", "GET", row.header)
			if !errors.Is(got.Err, row.want) || got.Action != row.action || header.Get("Flotilla-Mesh-Id") != row.meshID {
				t.Errorf("a poll by %s: got %+v and %v; want %v, the action %q and the mesh %q", name, got, header, row.want, row.action, row.meshID)
			}
		}

		// A site would take a 401 for its revocation.
		got, _ := checkAccess(newNode(t, nil).restart(t, syncedSettings, secret), "site", "GET", nil)
		if !errors.Is(got.Err, oci.ErrUnavailable) {
			t.Errorf("a poll at a mesh without accounts: got %v, want %v", got.Err, oci.ErrUnavailable)
		}
	})
}

func TestMountNeedsTheRightToPullItsSource(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newRightsMesh(t)
		layer := digest.FromString("layer of app")
		certificate := m.showCertificate("push")
		m.apply(t, `rules:
  - {who: [user-push, user-pull, machine-push], repositories: ["to/**"], allow: [pull, push]}
  - {who: [user-pull], repositories: [app], allow: [pull]}`)
		narrowToken := func(target string) credential {
			got := decodeSuccess[tokenResponse](t, serveWith(m.plain, showOwnPassword("user-pull"), "GET", "/token?scope=repository:"+target+":pull,push", ""))
			return credential{authorization: "Bearer " + got.Token}
		}

		const mounted, uploaded = http.StatusCreated, http.StatusAccepted
		for i, row := range []struct {
			name   string
			sender credential
			from   string
			want   int
		}{
			{"no right to the source", showOwnPassword("user-push"), "app", uploaded},
			{"no right to any source", showOwnPassword("user-push"), "", uploaded},
			{"a certificate without the right", certificate, "app", uploaded},
			{"a token without the source", narrowToken("to/3"), "app", http.StatusUnauthorized},
			{"a token, and no source named", narrowToken("to/4"), "", uploaded},
			{"the right to the source", showOwnPassword("user-pull"), "app", mounted},
			{"the right to some source", showOwnPassword("user-pull"), "", mounted},
			{"the right, but a source without the blob", showOwnPassword("user-pull"), "to/none", uploaded},
		} {
			got := serveWith(m.plain, row.sender, "POST", fmt.Sprintf("/v2/to/%d/blobs/uploads/?mount=%s&from=%s", i, layer, row.from), "")
			if got.Code != row.want {
				t.Errorf("a mount with %s: got %d %s, want %d", row.name, got.Code, got.Body, row.want)
			}
		}
	})
}

func TestReadsOfStatusNeedNoQuorum(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.apply(t, "limits: {addressRequests: 0.01}")
		start := func(age settingsAge) http.Handler {
			cfg := n.restart(t, age, "")
			cfg.Admin.Machines = rightsFakes{}
			cfg.RedactedMetrics = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
			h, err := api.New(cfg)
			requireSuccess(t, err)
			return h
		}
		ask(start(storedSettings), "GET", "/flotilla/v1/machines", as(root), "").want(t, 200, nil)
		ask(start(noSettingsYet), "GET", "/flotilla/v1/machines", as(root), "").want(t, 503, nil)

		// A scrape without credentials uses up no request of its address. One with wrong ones is answered too.
		h := start(syncedSettings)
		ask(h, "GET", "/metrics", nil, "").want(t, 200, nil)
		ask(h, "GET", "/v2/_catalog", nil, "").want(t, 401, nil)
		for _, h := range []http.Handler{h, start(syncedSettings)} {
			ask(h, "GET", "/metrics", head{"Authorization": "Bearer wrong"}, "").want(t, 200, head{"WWW-Authenticate": "", "Retry-After": ""})
		}
	})
}

func TestOnlyAuditorsLearnWhichSiteKeepsAnImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		cfg := n.cfg
		cfg.Admin.Deleter = keepingDeleter{}
		h, err := api.New(cfg)
		requireSuccess(t, err)
		n.apply(t, `rules: [{who: [alice], repositories: [app], allow: [list, delete]}, {who: [bob], repositories: ["**"], allow: [audit, delete]}]`)

		for name, want := range map[string]string{alice: `["pinned for sites","running"]`, bob: `["pinned for sites shop-1","running"]`} {
			got := ask(h, "POST", "/flotilla/v1/deletions", as(name), `{"targets":[{"repository":"app","all":true}]}`).want(t, 200, nil)
			if !strings.Contains(got.body, want) {
				t.Errorf("the preview of a deletion by %s is %s, want the reasons %s", name, got.body, want)
			}
		}
	})
}

type keepingDeleter struct{ apitest.Deleter }

func (keepingDeleter) Delete(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	return admin.Deletion{InUse: []string{"pinned for sites shop-1", "running"}}, nil
}

type keepingExplainer struct{ apitest.ImageExplainer }

func (keepingExplainer) ExplainImage(context.Context, string, digest.Digest) (admin.ImageRetention, error) {
	return admin.ImageRetention{Reasons: []string{"tagged next"}}, nil
}

// The reasons name other tags.
func TestOnlyWhoMayListLearnsWhyAnImageStays(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		n.stock(t, "app", "v1")
		n.apply(t, `rules: [{who: [alice], repositories: [app], allow: [pull, list]}, {who: [bob], repositories: [app], allow: [pull]}]`)
		cfg := n.cfg
		withSecret(&cfg, nil)
		cfg.Admin.Explainer = keepingExplainer{}
		h, err := api.New(cfg)
		requireSuccess(t, err)

		for name, header := range map[string]head{alice: as(alice), bob: as(bob), operator: {"Authorization": "Bearer 1.good"}} {
			got := ask(h, "GET", "/flotilla/v1/inspect?repo=app&ref=v1", header, "").want(t, 200, nil)
			if want := name != bob; strings.Contains(got.body, "tagged next") != want {
				t.Errorf("%s is told %s, want the reasons: %t", name, got.body, want)
			}
		}
	})
}

func TestDeltaBaseMustBeReadable(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		base := digest.FromString("layer of team-b/shared")
		n, _ := guarded(t)
		_, layer := n.stock(t, "public/app", "v1")
		n.stock(t, "team-b/shared", "v1")

		cfg := n.cfg
		cfg.Deltas = func(w http.ResponseWriter, _ *http.Request, _ digest.Digest, _ int64, readable func(digest.Digest) bool, _ oci.BlobOpener) bool {
			w.Header().Set("Base", fmt.Sprint(readable(base)))
			return false
		}
		h, err := api.New(cfg)
		requireSuccess(t, err)
		for name, want := range map[string]string{alice: "true", bob: "true", carol: "false", "": "false"} {
			header := as(name)
			header["A-IM"] = "any delta"
			ask(h, "GET", "/v2/public/app/blobs/"+layer.String(), header, "").want(t, 200, head{"Base": want})
		}
	})
}

// The keys of an issuer serve all logins, so a dry run must store them like any other request.
func TestDryRunDoesNotReachTheLogin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		ci := idptest.New(t, n.now)
		_, _, err := n.auth.AddUser(t.Context(), "test", root, strings.Repeat(root, 3), true)
		requireSuccess(t, err)
		document := fmt.Appendf(nil, `
rules: [{who: [ci], repositories: ["**"], allow: [admin]}]
robots: [{name: ci}]
teams: [{name: shop}]
trust: [{issuer: %q, ca: %q, audience: flotilla, robots: [{robot: ci, claims: {sub: subject}}]}]`, ci.URL, ci.CA)
		_, _, err = api.Document(n.catalog, n.auth, nil).Apply(t.Context(), document, settings.ApplyOptions{})
		requireSuccess(t, err)

		ci.Rotate()
		n.skew.Store(int64(10 * time.Minute)) // beyond the pause between two requests for keys
		job := showPassword("ci", ci.Sign(nil)).toHead()
		n.do(t, "DELETE", "/flotilla/v1/dry-run/teams/shop", job, nil).want(t, 200, nil)
		n.do(t, "DELETE", "/flotilla/v1/teams/shop", job, nil).want(t, 200, nil)
	})
}

type noMachines struct{ api.Machines }

func (noMachines) ListMachines(context.Context) (admin.MachineList, error) {
	return admin.MachineList{}, nil
}

func TestEmptyListsOfMachinesAreNotNull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { cfg.Admin.Machines = noMachines{} })

		got := n.do(t, "GET", "/flotilla/v1/machines", nil, nil).want(t, 200, nil)

		if strings.Contains(got.body, "null") {
			t.Errorf("a mesh without machines lists %s, want empty arrays", got.body)
		}
	})
}
