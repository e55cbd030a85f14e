package auth_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (n *node) mustIdentify(t *testing.T, r *http.Request) auth.Principal {
	t.Helper()
	p, err := n.Identify(r)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// A request can last for hours, so each check must see a login that has ended since Identify.
func TestEveryCheckSeesThatALoginHasEnded(t *testing.T) {
	n, manager := houseWithShop(t)
	ann := n.mustIdentify(t, basic("ann", annPassword))
	checks := map[string]func() error{
		"Enter":     func() error { return n.Enter(ann) },
		"Allow":     func() error { return n.Allow(ann, "team-a/app", auth.Pull) },
		"AllowTeam": func() error { return manager.AllowTeam(auth.Admin, "shop") },
		"Catalog": func() error {
			_, err := n.Catalog(ann)
			return err
		},
	}
	for name, check := range checks {
		wantErr(t, name+" before the change", check(), nil)
	}

	_, err := n.SetPassword(t.Context(), "test", "ann", "another password")
	wantErr(t, "the change", err, nil)
	for name, check := range checks {
		wantErr(t, name+" after the change", check(), oci.ErrUnauthorized)
	}
}

func TestEveryCheckFailsWithoutTheSettings(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Settings = unlistable{cfg.Settings} })
	_, ofIdentify := n.Identify(basic("ann", annPassword))
	_, ofCatalog := n.Catalog(auth.Principal{})
	_, ofExchange := n.ExchangeToken(t.Context(), auth.Principal{})
	for name, err := range map[string]error{
		"Identify": ofIdentify, "Catalog": ofCatalog, "ExchangeToken": ofExchange,
		"Enter": n.Enter(auth.Principal{}), "Allow": n.Allow(auth.Principal{}, "app", auth.Pull),
	} {
		wantErr(t, name, err, oci.ErrUnavailable)
	}
	if !n.HasAccounts() || n.IsPublic("app") || n.MayPushAnywhere(auth.Principal{}) || !n.Immutable("app", "v1") || !n.HasImmutable("app") {
		t.Error("a node that cannot read its settings must call nothing open or public, and every tag immutable")
	}
}

type unlistable struct{ settings.Store }

func (unlistable) List(string) ([]settings.Record, error) {
	return nil, errors.New("the disk has failed")
}

// failingSettings change at every look, and can be read only so often.
type failingSettings struct {
	settings.Store
	looks, goodLooks uint64
}

func (s *failingSettings) Version() uint64 {
	s.looks++
	return s.looks
}

func (s *failingSettings) List(prefix string) ([]settings.Record, error) {
	if s.looks > s.goodLooks {
		return unlistable{}.List(prefix)
	}
	return s.Store.List(prefix)
}

func TestNoLoginSucceedsIfTheSettingsFailHalfway(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		expired := m.job(nil)
		query, _ := m.beginUploadAndExpire(expired, time.Hour)
		token := m.leader.token(t, "root", rootPassword)
		session := m.leader.beginSession(t, "root", rootPassword)

		for what, logIn := range map[string]func(*node) error{
			"a token":      func(n *node) error { return errorOf(n.Identify(bearer(token))) },
			"a session":    func(n *node) error { return errorOf(n.SessionOf(session)) },
			"a late token": func(n *node) error { return errorOf(n.get(t, "ci", expired, url.Values{"scope": {pushScope}})) },
			"a ticket":     func(n *node) error { return continueUpload(n, basic("ci", expired), "team/app", "1", query) },
		} {
			for goodLooks, hasFailed := uint64(0), true; hasFailed; goodLooks++ {
				store := &failingSettings{Store: m.leader.replica, goodLooks: goodLooks}
				err := logIn(newNode(t, m.leader.agreed, m.clock, func(cfg *auth.Config) { cfg.Settings = store }))

				hasFailed = store.looks > goodLooks
				if (err != nil) != hasFailed {
					t.Fatalf("%s with %d of %d looks at the settings: got %v, want an error: %t", what, goodLooks, store.looks, err, hasFailed)
				}
			}
		}
	})
}

func TestWhoMayEnter(t *testing.T) {
	open := newNode(t, newAgreed(), morning(), nil)
	wantErr(t, "an anonymous client of a mesh without accounts", open.Enter(auth.Principal{}), nil)

	n := house(t)
	wantErr(t, "an anonymous client", n.Enter(auth.Principal{}), oci.ErrUnauthorized)
	wantErr(t, "an anonymous token", n.Enter(n.mustIdentify(t, bearer(n.token(t, "", "")))), nil)
}

func TestRemovedTokenServerOpensNothingForItsTokens(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	signer := newTokenSigner(nil, true, certificateTTL)
	n.agreed.put("auth/token-server", strings.TrimSuffix(strings.TrimPrefix(tokenServerDocument(map[string]any{"rootCertBundle": signer.pem()}), `{"tokenServer":`), "}"))
	eve := n.mustIdentify(t, bearer(signer.sign(pullClaims(nil))))

	_, err := n.Change(t.Context(), "test", settings.Change{Key: "auth/token-server", If: &n.list("auth/token-server")[0].Revision})
	wantErr(t, "the removal", err, nil)
	_, ofCatalog := n.Catalog(eve)
	wantErr(t, "the list", ofCatalog, oci.ErrUnauthorized)
	wantErr(t, "a push", n.Allow(eve, "team-a/app", auth.Push), oci.ErrUnauthorized)
}

func TestCertificateStandsInOnlyForEmptyCredentials(t *testing.T) {
	n := newNodeWithAllLogins(t)
	furnish(t, n)
	for _, row := range []struct {
		name, password string
		want           *oci.Error
	}{
		{"", "", nil},
		{"ann", "", oci.ErrUnauthorized},
		{"", "a password", oci.ErrUnauthorized},
	} {
		r := n.withCertificateOf("ann")
		r.SetBasicAuth(row.name, row.password)
		wantErr(t, "a certificate with the login "+row.name+":"+row.password, n.may(r, "team-a/app", auth.Pull), row.want)
	}

	n.block(t, "ann")
	r := n.withCertificateOf("ann")
	_, err := n.Identify(r)
	wantErr(t, "a blocked certificate", err, oci.ErrUnauthorized)

	r.SetBasicAuth("", "")
	_, err = n.Identify(r)
	wantErr(t, "a blocked certificate with an empty login", err, oci.ErrUnauthorized)
}

func TestCachedTokenEndsWithItsMesh(t *testing.T) {
	mesh := meshID
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Mesh = func() string { return mesh } })
	furnish(t, n)
	r := bearer(n.token(t, "ann", annPassword, "repository:team-a/app:pull"))
	wantErr(t, "in its mesh", n.may(r, "team-a/app", auth.Pull), nil)

	mesh = "another mesh"
	wantErr(t, "in another mesh", n.may(r, "team-a/app", auth.Pull), oci.ErrUnauthorized)
}

// Without its signature a token has no subject and no times, so only the cause tells that it was checked.
func TestWrongSignatureIsNoExpiry(t *testing.T) {
	n := house(t)
	raw := decodeCompact(t, n.token(t, "ann", annPassword))
	raw[len(raw)-1] ^= 1
	_, err := n.Identify(bearer(compactPrefix + base64.RawURLEncoding.EncodeToString(raw)))
	if !errors.Is(err, oci.ErrUnauthorized) || strings.Contains(err.Error(), "expired") {
		t.Errorf("a token with a wrong signature: got %v, want it called invalid", err)
	}
}

func TestScopeOfAToken(t *testing.T) {
	open := newNode(t, newAgreed(), morning(), nil)
	scopes := url.Values{"scope": {"repository:team-a/app:pull,push", "repository:shared/base:pull,push", "repository:other:pull"}}
	for n, want := range map[*node]string{
		open:     "repository:other:pull repository:shared/base:pull,push repository:team-a/app:pull,push",
		house(t): "repository:shared/base:pull repository:team-a/app:pull,push",
	} {
		if got, err := n.get(t, "ann", annPassword, scopes); err != nil || got.Scope != want {
			t.Errorf("a token has the scope %q (%v), want %q", got.Scope, err, want)
		}
	}
}

func TestRightsOfASite(t *testing.T) {
	secret := sitelist.NewSecret()
	sites := map[string]auth.Site{}
	var lookupErr error
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) {
		cfg.LookupSite = func(name string) (auth.Site, bool, error) {
			if lookupErr != nil {
				return auth.Site{}, false, lookupErr
			}
			site, exists := sites[name]
			return site, exists, nil
		}
	})
	furnish(t, n)
	sites["shop"] = auth.Site{SecretHash: sitelist.HashSecret(secret), Allow: []oci.Pattern{mustSucceed(oci.ParsePattern("team-a/**"))}}
	login := basic(sitelist.Credentials("shop", secret))
	shop := n.mustIdentify(t, login)

	if name, isSite := shop.SiteName(); name != "shop" || !isSite {
		t.Errorf("the site is %q (%t), want shop", name, isSite)
	}
	for _, row := range []struct {
		repo string
		act  auth.Action
		want *oci.Error
	}{
		{"team-a/app", auth.Pull | auth.List, nil},
		{"team-a/app", auth.Push, oci.ErrDenied},
		{"team-a/app", auth.Delete, oci.ErrDenied},
		{"team-a/app", auth.Audit, oci.ErrDenied},
		{"shared/base", auth.Pull, oci.ErrDenied}, // a rule grants this to every account
		{"public/app", auth.Pull, oci.ErrDenied},
	} {
		wantErr(t, row.act.String()+" in "+row.repo, n.Allow(shop, row.repo, row.act), row.want)
	}

	for what, r := range map[string]*http.Request{
		"another secret": basic(sitelist.Credentials("shop", sitelist.NewSecret())),
		"another name":   basic(sitelist.Credentials("other", secret)),
	} {
		before := n.syncs.Load()
		_, err := n.Identify(r)
		wantErr(t, what, err, oci.ErrUnauthorized)
		if n.syncs.Load() != before+1 {
			t.Errorf("%s was refused without a sync, but a site takes that for its revocation", what)
		}
	}

	lookupErr = oci.ErrUnavailable
	_, err := n.Identify(login)
	wantErr(t, "a login while the sites cannot be read", err, oci.ErrUnavailable)
	wantErr(t, "a pull while the sites cannot be read", n.Allow(shop, "team-a/app", auth.Pull), oci.ErrUnavailable)
	lookupErr = nil

	sees, err := n.Catalog(shop)
	wantErr(t, "the list", err, nil)
	sites["shop"] = auth.Site{SecretHash: sitelist.HashSecret("replaced"), Allow: sites["shop"].Allow}
	wantErr(t, "a pull with a replaced secret", n.Allow(shop, "team-a/app", auth.Pull), oci.ErrUnauthorized)
	delete(sites, "shop")
	wantErr(t, "a pull by a removed site", n.Allow(shop, "team-a/app", auth.Pull), oci.ErrUnauthorized)
	if sees("team-a/app") {
		t.Error("a list that has begun still shows a repository to a removed site")
	}
}

// syncHook runs a function in each Sync.
type syncHook struct {
	settings.Store
	onSync func()
}

func (s syncHook) Sync(ctx context.Context) error {
	s.onSync()
	return s.Store.Sync(ctx)
}

func TestSiteThatHasEnrolledAtAnotherNode(t *testing.T) {
	secret := sitelist.NewSecret()
	isCurrent := false
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) {
		cfg.Settings = syncHook{cfg.Settings, func() { isCurrent = true }}
		cfg.LookupSite = func(name string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(secret)}, isCurrent && name == "shop", nil
		}
	})
	furnish(t, n)
	isCurrent = false
	n.mustIdentify(t, basic(sitelist.Credentials("shop", secret)))

	const burst = 400
	unknown := basic(sitelist.Credentials("other", secret))
	for range burst - 1 {
		_, err := n.Identify(unknown)
		wantErr(t, "an unknown site within the limit", err, oci.ErrUnauthorized)
	}
	_, err := n.Identify(unknown)
	wantErr(t, "an unknown site beyond the limit", err, oci.ErrTooManyRequests)
	n.mustIdentify(t, basic(sitelist.Credentials("shop", secret)))

	n.clock.pass(time.Minute)
	_, err = n.Identify(unknown)
	wantErr(t, "an unknown site a minute later", err, oci.ErrUnauthorized)

	_, err = house(t).Identify(unknown)
	wantErr(t, "a site at a node without sites", err, oci.ErrUnauthorized)
}

func TestMalformedNameCountsAsImmutable(t *testing.T) {
	n := house(t)
	for repo, want := range map[string]bool{"team-a/release/app": true, "shared/app": false, "shared/../team-a/release/app": true} {
		if got := n.HasImmutable(repo); got != want {
			t.Errorf("%s may have immutable tags: %t, want %t", repo, got, want)
		}
	}
}

func TestWhoManagesWhichTeam(t *testing.T) {
	n, ann := houseWithShop(t)
	n.mustApplyWithTeams(t, `
teams: [{name: shop, admins: [ann]}, {name: bank, admins: [root]}]
rules: [{who: [bob], repositories: ["**"], allow: [audit]}]`)
	withToken := n.ManagerFor(n.mustIdentify(t, bearer(n.token(t, "ann", annPassword, "repository:shop/app:*"))))

	for name, row := range map[string]struct {
		manager        auth.Manager
		changes, reads string
	}{
		"the operator":             {n.OperatorManager(), "bank shop", "bank shop"},
		"an administrator":         {n.managerOf(t, "root", rootPassword), "bank shop", "bank shop"},
		"an auditor":               {n.managerOf(t, "bob", bobPassword), "", "bank shop"},
		"the team's administrator": {ann, "shop", "shop"},
		"her token":                {withToken, "", ""},
		"the team's robot":         {n.managerOf(t, "shop+ci", teamRobotSecret), "", ""},
		"an anonymous client":      {n.ManagerFor(auth.Principal{}), "", ""},
	} {
		changes := slices.DeleteFunc([]string{"bank", "shop"}, func(team string) bool { return row.manager.AllowTeam(auth.Admin, team) != nil })
		var reads []string
		list, err := row.manager.Teams()
		for _, team := range list.Teams {
			reads = append(reads, team.Name)
		}
		if strings.Join(changes, " ") != row.changes || strings.Join(reads, " ") != row.reads || (err == nil) != (row.reads != "") {
			t.Errorf("%s changes %q and reads %q (%v); want %q and %q", name, changes, reads, err, row.changes, row.reads)
		}
	}

	// A refusal tells an administrator her own teams, and tells others none.
	if err := ann.AllowTeam(auth.Admin, "bank"); !errors.Is(err, oci.ErrDenied) || !strings.Contains(err.Error(), "team shop") {
		t.Errorf("ann changes another team: got %v, want a refusal that names hers", err)
	}
	if err := n.managerOf(t, "shop+ci", teamRobotSecret).AllowTeam(auth.Admin, "bank"); err == nil || strings.Contains(err.Error(), "bank") {
		t.Errorf("a robot changes a team: got %v, want a refusal that names no team", err)
	}
}

func TestMayPushAnywhere(t *testing.T) {
	for name, row := range map[string]struct {
		document, teamAllows string
		want                 bool
	}{
		"no rule":                     {document: "rules: []"},
		"a rule for one repository":   {document: "rules: [{who: [bob], repositories: [app], allow: [push]}]", want: true},
		"a rule for pulls":            {document: "rules: [{who: [bob], repositories: [app], allow: [pull]}]"},
		"a rule for another":          {document: "rules: [{who: [ann], repositories: [app], allow: [push]}]"},
		"the administration of teams": {document: "teams: [{name: shop, admins: [bob]}]", want: true},
		"a team's rule":               {document: "teams: [{name: shop, admins: [ann]}]", teamAllows: "push", want: true},
		"a team's rule for pulls":     {document: "teams: [{name: shop, admins: [ann]}]", teamAllows: "pull"},
	} {
		n := house(t)
		n.mustApplyWithTeams(t, row.document)
		if row.teamAllows != "" {
			wantErr(t, "the team's rules", setTeamRules(t, n.OperatorManager(), "shop", teamRule("bob", "shop/app", row.teamAllows)), nil)
		}

		// The scope of a token says nothing about its account.
		for _, r := range []*http.Request{basic("bob", bobPassword), bearer(n.token(t, "bob", bobPassword))} {
			if got := n.MayPushAnywhere(n.mustIdentify(t, r)); got != row.want {
				t.Errorf("with %s, bob may push anywhere: %t, want %t", name, got, row.want)
			}
		}
		if n.MayPushAnywhere(auth.Principal{}) || !n.MayPushAnywhere(n.mustIdentify(t, basic("root", rootPassword))) {
			t.Errorf("with %s, an administrator must push somewhere, and an anonymous client nowhere", name)
		}
	}

	if !newNode(t, newAgreed(), morning(), nil).MayPushAnywhere(auth.Principal{}) {
		t.Error("in a mesh without accounts, an anonymous client may push nowhere")
	}
}

func TestExchangeNeedsALoginThatStillHolds(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*workloadMesh)
		want   *oci.Error
	}{
		"nothing":          {func(*workloadMesh) {}, nil},
		"a block":          {func(m *workloadMesh) { m.leader.block(m.t, "ci") }, oci.ErrUnauthorized},
		"the token's end":  {func(m *workloadMesh) { m.clock.pass(time.Hour) }, oci.ErrUnauthorized},
		"a withdrawn time": {func(m *workloadMesh) { m.apply(m.trust("refs/heads/main")) }, oci.ErrDenied},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newWorkloadMesh(t)
				m.apply(m.trustWithPasswords("2h"))
				job := m.follower.mustIdentify(t, basic("ci", m.job(nil)))
				row.change(m)

				got, err := m.follower.ExchangeToken(t.Context(), job)
				wantErr(t, "an exchange after "+name, err, row.want)
				if want := m.clock.now().Add(2 * time.Hour); err == nil && (got.Username != "ci" || !got.Expires.Equal(want)) {
					t.Errorf("the password is for %s until %v, want ci until %v", got.Username, got.Expires, want)
				}
			})
		})
	}
}

func TestTicketNeedsOneExpiredCredential(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		password := m.job(nil)
		token := m.follower.token(t, "ci", password, pushScope)
		query, _ := m.beginUploadAndExpire(password, time.Hour)
		withHeaders := func(values ...string) *http.Request {
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.Header["Authorization"] = values
			return r
		}

		wantErr(t, "the expired token", continueUpload(m.leader, withHeaders("bearer  "+token), "team/app", "1", query), nil)
		ofRoot := bearer(m.leader.token(t, "root", rootPassword, pushScope))
		wantErr(t, "a valid token beside the ticket", continueUpload(m.leader, ofRoot, "team/app", "1", query), nil)
		for what, r := range map[string]*http.Request{
			"another scheme":  withHeaders("Token " + token),
			"a second header": withHeaders("Bearer "+token, "Bearer "+token),
			"another robot":   basic("till", password),
			"a plain secret":  basic("ci", "a secret"),
		} {
			r.URL.RawQuery = query
			_, err := m.leader.IdentifyUploader(r, "team/app", "1")
			wantErr(t, what, err, oci.ErrUnauthorized)
		}

		m.leader.block(t, "ci")
		r := basic("ci", password)
		r.URL.RawQuery = query
		_, err := m.leader.IdentifyUploader(r, "team/app", "1")
		wantErr(t, "the ticket of a blocked robot", err, oci.ErrUnauthorized)
		_, err = m.leader.get(t, "ci", password, url.Values{"scope": {pushScope}})
		wantErr(t, "a late token for a blocked robot", err, oci.ErrUnauthorized)
	})
}

func TestOnlyATrustedWorkloadGetsALateToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(`rules: [{who: [ci], repositories: ["team/**"], allow: [pull, push]}]` + "\n" + `anonymous: {pull: ["team/**"]}`)
		untrusted := m.job(idptest.Claims{"ref": "refs/heads/other"})
		tooLong := m.job(idptest.Claims{"padding": strings.Repeat("x", 6<<10)})
		m.clock.pass(time.Hour)

		for _, scope := range []string{pushScope, "repository:team/app:pull"} {
			_, err := m.leader.get(t, "ci", untrusted, url.Values{"scope": {scope}})
			wantErr(t, "a token for "+scope, err, oci.ErrUnauthorized)
		}

		_, err := m.leader.get(t, "ci", tooLong, url.Values{"scope": {pushScope}})
		wantErr(t, "a token for a password that was always too long", err, oci.ErrUnauthorized)
	})
}

// actorLog notes the actor of the last change.
type actorLog struct {
	settings.Store
	last *string
}

func (s actorLog) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	*s.last = actor
	return s.Store.Change(ctx, actor, changes...)
}

func TestOwnChangesNameTheirAccount(t *testing.T) {
	var actor string
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
	furnish(t, n)

	// Another account's logouts must not use up the limit.
	for range 10 {
		n.logOut(t, n.beginSession(t, "root", rootPassword))
	}
	n.logOut(t, n.beginSession(t, "bob", bobPassword))
	if actor != "bob" {
		t.Errorf("a logout of bob was made by %q", actor)
	}

	r := basic("ann", annPassword)
	_, err := n.ChangePassword(r, n.mustIdentify(t, r), admin.PasswordChange{Old: annPassword, New: "another password"})
	if err != nil || actor != "ann" {
		t.Errorf("a change of ann's password was made by %q: %v", actor, err)
	}
}

func TestRepositoryListOfAnAnonymousClient(t *testing.T) {
	n := newNode(t, newAgreed(), morning(), nil)
	if sees, err := n.Catalog(auth.Principal{}); err != nil || !sees("app") {
		t.Errorf("a mesh without accounts hides a repository: %v", err)
	}

	furnish(t, n)
	n.apply(t, "{}")
	_, err := n.Catalog(auth.Principal{})
	wantErr(t, "an anonymous list without a public repository", err, oci.ErrUnauthorized)
	_, err = n.Catalog(n.mustIdentify(t, basic("ann", annPassword)))
	wantErr(t, "the list of an account", err, nil)
}

func TestKindsOfSenders(t *testing.T) {
	n := newNodeWithAllLogins(t, "filed")
	furnish(t, n)
	withHeader := func(value string) *http.Request {
		r := httptest.NewRequest(http.MethodGet, "/v2/", nil)
		r.Header.Set("Authorization", value)
		return r
	}
	credentials := strings.TrimPrefix(basic("ann", annPassword).Header.Get("Authorization"), "Basic ")

	for what, row := range map[string]struct {
		r             *http.Request
		name          string
		byCertificate bool
		ofChange      *oci.Error // of the own password
	}{
		"an empty header":           {withHeader(""), "anonymous", false, oci.ErrUnauthorized},
		"blanks around a password":  {withHeader("Basic  " + credentials + " "), "ann", false, oci.ErrUnsupported},
		"a line of htpasswd":        {basic("filed", bobPassword), "filed", false, oci.ErrDenied},
		"a certificate, no account": {n.withCertificateOf("machine"), "machine", true, oci.ErrDenied},
	} {
		p := n.mustIdentify(t, row.r)
		if p.Name() != row.name || p.ByCertificate() != row.byCertificate || auth.HasSessionCookie(row.r) {
			t.Errorf("%s is %s, by a certificate: %t; want %s, %t, and no session", what, p.Name(), p.ByCertificate(), row.name, row.byCertificate)
		}
		_, err := n.ChangePassword(row.r, p, admin.PasswordChange{})
		wantErr(t, "an empty new password for "+what, err, row.ofChange)
	}
}

func TestSessionOfAMeshThatHasOpened(t *testing.T) {
	session := house(t).beginSession(t, "ann", annPassword)
	if p, err := newNode(t, newAgreed(), morning(), nil).SessionOf(session); err != nil || !p.Anonymous() || !auth.HasSessionCookie(session) {
		t.Errorf("an old cookie in a mesh without accounts: got %s and %v, want an anonymous client", p.Name(), err)
	}
	if !auth.EndSession(true).Secure {
		t.Error("the cookie that ends a secure session is not secure, so a browser may ignore it")
	}
}

// A session and a refresh token begin with a login that no later check may have to refuse.
func TestLoginItselfRefusesAnEndedSecret(t *testing.T) {
	const secret = "0123456789abcdefgh"
	for name, end := range map[string]func(*node){
		"an expired robot": func(n *node) { n.clock.pass(2 * time.Hour) },
		"an old secret": func(n *node) {
			_, err := n.Rotate(t.Context(), "test", "ci", admin.NewSecret{KeepOld: time.Minute})
			wantErr(t, "the rotation", err, nil)
			n.mustIdentify(t, basic("ci", secret))
			n.clock.pass(time.Minute)
		},
	} {
		n := house(t)
		_, err := n.Add(t.Context(), "test", admin.NewAccount{Name: "ci", Kind: admin.RobotAccount, Password: secret, Expires: n.clock.now().Add(time.Hour)})
		wantErr(t, "adding the robot", err, nil)
		end(n)

		_, err = n.Identify(basic("ci", secret))
		wantErr(t, "a login with "+name, err, oci.ErrUnauthorized)
	}
}

func TestOnlyAPersonsOwnLoginManagesPasswords(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password := m.issue(session, "laptop")
		n := m.first
		_, _, err := n.AddUser(t.Context(), "test", "root", rootPassword, true)
		wantErr(t, "adding a user", err, nil)
		withCertificates := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Certificates = true })

		for what, p := range map[string]auth.Principal{
			"a token":             n.mustIdentify(t, bearer(n.token(t, ssoAnn, password))),
			"a user of the mesh":  n.mustIdentify(t, basic("root", rootPassword)),
			"a certificate":       withCertificates.mustIdentify(t, n.withCertificateOf("machine")),
			"an anonymous client": {},
		} {
			_, err := n.RevokePassword(t.Context(), p, "laptop")
			wantErr(t, "a revocation by "+what, err, oci.ErrDenied)
		}

		ann := m.principalOf(session)
		_, err = n.RevokeAllPasswords(t.Context(), "test", ssoAnn)
		wantErr(t, "ending all logins", err, nil)
		_, err = n.RevokePassword(t.Context(), ann, "laptop")
		wantErr(t, "a revocation by an ended session", err, oci.ErrUnauthorized)
	})
}

func TestRefusalOfATeamsAdministratorNamesItsCause(t *testing.T) {
	n := house(t)
	n.mustApplyWithTeams(t, `
teams: [{name: shop, admins: [ann]}, {name: bank, admins: [ann]}, {name: farm, admins: [ann]}]
rules: [{who: [ann], repositories: ["farm/**"], allow: []}]`)
	ann := n.managerOf(t, "ann", annPassword)
	for team, namesFarm := range map[string]bool{"farm": true, "other": false} {
		err := ann.AllowTeam(auth.Admin, team)
		if !errors.Is(err, oci.ErrDenied) || strings.Contains(err.Error(), "farm") != namesFarm || strings.Contains(err.Error(), "teams bank") == namesFarm {
			t.Errorf("ann changes the team %s: got %v; want a refusal that names the denied folder: %t, and otherwise her teams", team, err, namesFarm)
		}
	}
}

func TestLateTokenOfAnAdministratorsWorkload(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		_, _, err := m.leader.SetAdmin(t.Context(), "test", "ci", true)
		wantErr(t, "making the robot an administrator", err, nil)
		password := m.job(nil)
		m.clock.pass(time.Hour)

		_, err = m.leader.get(t, "ci", password, url.Values{"scope": {"repository:other/app:pull,push"}})
		wantErr(t, "a late token where no rule applies", err, nil)
	})
}

func TestTicketNeedsAKeyOfTheMesh(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		password := m.job(nil)
		job := m.leader.mustIdentify(t, basic("ci", password))
		m.follower.fallBehind()
		query := m.leader.UploadQuery(t.Context(), job, "team/app", "1")
		m.clock.pass(time.Hour)

		for _, row := range []struct {
			what, query string
			want        *oci.Error
			syncs       int64
		}{
			{"a ticket without a key", m.leader.UploadQueryWithoutKey(job, "team/app", "1"), oci.ErrUnauthorized, 0},
			{"a key that this node lacks", query, nil, 1},
			{"a key that it has", query, nil, 0},
		} {
			// In cmd.exe, "echo %TOKEN% | docker login" sends a blank after the token.
			before := m.follower.syncs.Load()
			wantErr(t, row.what, continueUpload(m.follower, basic("ci", password+" "), "team/app", "1", row.query), row.want)
			if got := m.follower.syncs.Load() - before; got != row.syncs {
				t.Errorf("%s caused %d syncs, want %d", row.what, got, row.syncs)
			}
		}
	})
}

func TestWorkloadOfAnExpiredRobotCannotLogIn(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		cached := m.job(nil)
		m.accepts("ci", cached)
		m.apply("robots: [{name: ci, expires: 2020-01-01}]")

		_, err := m.follower.Identify(basic("ci", m.job(idptest.Claims{"sub": "another job"})))
		wantErr(t, "a new login", err, oci.ErrUnauthorized)
		_, err = m.follower.Identify(basic("ci", cached))
		wantErr(t, "a cached login", err, oci.ErrUnauthorized)
	})
}

func TestSignedTokenMustNameItsLogin(t *testing.T) {
	n := house(t)
	ann := n.mustIdentify(t, basic("ann", annPassword))
	session, refresh, password := n.SignIncompleteTokens(t, ann)

	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.AddCookie(&http.Cookie{Name: auth.EndSession(false).Name, Value: session})
	wantErr(t, "a session without an account", errorOf(n.SessionOf(r)), oci.ErrUnauthorized)
	wantErr(t, "a refresh token without an account", errorOf(n.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refresh}})), oci.ErrUnauthorized)
	wantErr(t, "an exchanged password without a workload", errorOf(n.Identify(basic("ann", password))), oci.ErrUnauthorized)
}

// Guesses from behind the same proxy must not lock out a client whose password was verified before.
func TestVerifiedPasswordOutlastsTheLimitOfGuesses(t *testing.T) {
	n := house(t)
	logIn := func(name, password string) error {
		return errorOf(n.post(t, url.Values{"grant_type": {"password"}, "username": {name}, "password": {password}}))
	}
	wantErr(t, "the first login", logIn("ann", annPassword), nil)
	for range 100 {
		_ = logIn("ann", "a guess")
	}

	wantErr(t, "a password that was not verified", logIn("bob", bobPassword), oci.ErrTooManyRequests)
	wantErr(t, "the verified password", logIn("ann", annPassword), nil)
}

func TestOnlyARefusalForExpiryGivesALateToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(m.trustWithPasswords("2h"))
		token := m.job(nil)
		password := m.mustExchange(token)
		m.clock.pass(time.Hour)

		wantErr(t, "an expired token", m.leader.ReconsiderPush(token, oci.ErrUnauthorized), nil)
		wantErr(t, "a rate-limited token", m.leader.ReconsiderPush(token, oci.ErrTooManyRequests), oci.ErrTooManyRequests)
		wantErr(t, "a token after a blank", m.leader.ReconsiderPush(" "+token, oci.ErrUnauthorized), oci.ErrUnauthorized)
		wantErr(t, "a password that has not expired", m.leader.ReconsiderPush(password, oci.ErrUnauthorized), oci.ErrUnauthorized)
	})
}

// The sender is logged, and uses up the requests of its account.
func TestARevokedRefreshTokenNamesNoSender(t *testing.T) {
	n := house(t)
	form := url.Values{"grant_type": {"refresh_token"}, "refresh_token": {n.offline(t, "ann", annPassword, "").Refresh}}
	_, err := n.SetPassword(t.Context(), "test", "ann", "another password")
	wantErr(t, "the new password", err, nil)
	r := httptest.NewRequest(http.MethodPost, "/token", strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")

	sender, err := n.serveToken(httptest.NewRecorder(), r)

	wantErr(t, "the refresh", err, oci.ErrUnauthorized)
	if !sender.Anonymous() {
		t.Errorf("the refused request counts as one of %s, want it anonymous", sender.Name())
	}
}

func TestAJWTIsValidFromItsIssue(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(m.trustWithPasswords("2h"))

		_, claims := open(t, strings.TrimPrefix(m.mustExchange(m.job(nil)), "flw_"))

		if now := float64(m.clock.now().Unix()); claims["iat"] != now || claims["nbf"] != now {
			t.Errorf("an exchanged password has the claims %v, want iat and nbf to be %.0f", claims, now)
		}
	})
}

func TestAJWTNeedsTheAlgorithmOfTheMesh(t *testing.T) {
	n := houseWithJWTs(t)
	header, claims := open(t, n.token(t, "ann", annPassword))
	for method, want := range map[jwt.SigningMethod]*oci.Error{jwt.SigningMethodHS256: nil, jwt.SigningMethodHS512: oci.ErrUnauthorized} {
		header["alg"] = method.Alg()
		token := jwt.Token{Header: header, Claims: jwt.MapClaims(claims), Method: method}
		text, err := token.SignedString(signingKeys(t, n)[0].Key)
		wantErr(t, "signing", err, nil)

		wantErr(t, "a token signed with "+method.Alg(), errorOf(n.Identify(bearer(text))), want)
	}
}

func TestAVerifiedPasswordOpensOnlyItsOwnAccount(t *testing.T) {
	n := house(t)

	// One change writes both records with the same generation, so only the names tell the accounts apart.
	n.index++
	for _, key := range []string{"auth/account/ann", "auth/account/bob"} {
		var record map[string]json.RawMessage
		wantErr(t, "decoding "+key, json.Unmarshal(n.values[key].Value, &record), nil)
		record["generation"] = json.RawMessage(`"shared"`)
		value, err := json.Marshal(record)
		wantErr(t, "encoding "+key, err, nil)
		n.values[key] = settings.Record{Key: key, Value: value, Revision: n.index}
	}

	wantErr(t, "ann with her password", errorOf(n.Identify(basic("ann", annPassword))), nil)
	wantErr(t, "bob with ann's password", errorOf(n.Identify(basic("bob", annPassword))), oci.ErrUnauthorized)
}

func TestADecisionWithoutAMatchingRuleNamesNone(t *testing.T) {
	check, err := house(t).OperatorManager().CheckAccess("bob", "team-a/app")
	wantErr(t, "the check", err, nil)

	for _, decision := range check.Actions {
		if decision.Rule != 0 {
			t.Errorf("the decision for bob is %+v, want it without a rule", decision)
		}
	}
}
