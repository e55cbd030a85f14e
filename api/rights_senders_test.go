package api_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/crypto/bcrypt"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

const rightsOrigin = "https://mesh.lan"

// role is what the configuration grants to the accounts KIND-NAME, and to the provider's group NAME.
type role struct {
	name string
	rule string // the fields of its rule beside who
	has  trait
}

func ruleInApp(actions string) string {
	return "repositories: [app, mirrored], allow: [" + actions + "]"
}

// commonRoles are tried with every way of logging in.
var commonRoles = []role{
	{"none", "", 0},
	{"pull", ruleInApp("pull"), mayPull},
	{"push", ruleInApp("push"), mayPush},
	{"delete", ruleInApp("delete"), mayDelete},
	{"list", ruleInApp("list"), mayList},
	{"audit", `repositories: ["**"], allow: [audit]`, mayAudit | mayList},
	{"admin", `repositories: ["**"], allow: [admin]`, mayAdminister | mayAudit},
	{"shop", "", managesShop},
}

// furtherRoles are tried with passwords. Each that lacks one right lets that right alone decide where an operation needs several.
var furtherRoles = []role{
	{"no-pull", ruleInApp("push, delete, list"), repositoryRights &^ mayPull},
	{"no-push", ruleInApp("pull, delete, list"), repositoryRights &^ mayPush},
	{"no-delete", ruleInApp("pull, push, list"), repositoryRights &^ mayDelete},
	{"no-list", ruleInApp("pull, push, delete"), repositoryRights &^ mayList},
	{"elsewhere", `repositories: [app2, "app/*"], allow: [pull, push, delete, list]`, 0},
	{"bank", "", managesBank},
	{"machines", "", reportsMachines},
}

// credential is what a client shows. The zero value is nothing.
type credential struct {
	authorization string
	session       *http.Cookie
	certificate   *x509.Certificate
}

type sender struct {
	name     string
	traitsAt func(path string) trait
	logIn    func() credential
	current  *credential // nil before the login
}

func showNothing() credential { return credential{} }

func everywhere(has trait) func(string) trait { return func(string) trait { return has } }

func isPagePath(path string) bool {
	return !slices.ContainsFunc([]string{"/v2", "/token", "/flotilla/", "/metrics"}, func(prefix string) bool { return strings.HasPrefix(path, prefix) })
}

func showPassword(name, password string) credential {
	return credential{authorization: "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))}
}

// showOwnPassword follows the rule of as.
func showOwnPassword(name string) credential { return showPassword(name, strings.Repeat(name, 3)) }

// rightsMesh has an image in the repository app, and all ways of logging in. Anyone may pull from the repository public.
type rightsMesh struct {
	*node
	t                *testing.T
	plain, withFakes http.Handler
	provider         *idptest.Provider
	siteSecret       string
	tokenServerKey   ed25519.PrivateKey
}

func newOpenRightsMesh(t *testing.T) *rightsMesh {
	m := &rightsMesh{t: t, node: newNode(t, withSecret)}
	m.stock(t, "app", "v1")
	m.startHandlers()
	return m
}

func newRightsMesh(t *testing.T) *rightsMesh {
	m := &rightsMesh{t: t, node: newNode(t, withSecret), siteSecret: sitelist.NewSecret()}
	m.provider = idptest.New(t, m.now)
	m.tokenServerKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	_, _, err := m.auth.AddUser(t.Context(), "test", root, strings.Repeat(root, 3), true)
	m.must(err)
	m.stock(t, "app", "v1")

	allow, err := oci.ParsePattern("app")
	m.must(err)
	m.auth, err = auth.New(auth.Config{
		Settings: api.Settings(m.catalog), Mesh: func() string { return m.catalog.Cluster().ID }, Cost: bcrypt.MinCost, Now: m.now,
		Log: slog.New(slog.DiscardHandler), Network: network.New(simnet.Of(t)),
		Htpasswd: m.writeHtpasswd(), Certificates: true, PublicURL: rightsOrigin, Sealer: plainSealer{},
		LookupSite: func(name string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(m.siteSecret), Allow: []oci.Pattern{allow}}, name == "shop-1", nil
		},
	})
	m.must(err)
	m.configure()
	m.startHandlers()
	return m
}

func (m *rightsMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *rightsMesh) writeHtpasswd() (path string) {
	var lines []byte
	for _, r := range commonRoles {
		name := "file-" + r.name
		hash, err := bcrypt.GenerateFromPassword([]byte(strings.Repeat(name, 3)), bcrypt.MinCost)
		m.must(err)
		lines = fmt.Appendf(lines, "%s:%s\n", name, hash)
	}
	path = filepath.Join(m.t.TempDir(), "htpasswd")
	m.must(os.WriteFile(path, lines, 0o600))
	return path
}

func (m *rightsMesh) configure() {
	who := func(role string) string {
		return fmt.Sprintf(`[user-%s, robot-%[1]s, file-%[1]s, machine-%[1]s, "group:%[1]s"]`, role)
	}
	var rules, trusted, robots []string
	for _, r := range slices.Concat(commonRoles, furtherRoles) {
		name := "user-" + r.name
		_, _, err := m.auth.AddUser(m.t.Context(), "test", name, strings.Repeat(name, 3), false)
		m.must(err)
		if r.rule != "" {
			rules = append(rules, fmt.Sprintf("{who: %s, %s}", who(r.name), r.rule))
		}
	}
	for _, r := range commonRoles {
		robots = append(robots, "robot-"+r.name)
		trusted = append(trusted, fmt.Sprintf("{robot: robot-%s, claims: {sub: %[1]s}}", r.name))
	}
	addRobot := func(name string) {
		_, err := m.auth.Add(m.t.Context(), "test", admin.NewAccount{Name: name, Kind: admin.RobotAccount, Password: strings.Repeat(name, 3)})
		m.must(err)
	}
	for _, name := range append(robots, "scanner") {
		addRobot(name)
	}

	publicKey := base64.RawURLEncoding.EncodeToString(m.tokenServerKey.Public().(ed25519.PublicKey))
	document := strings.Join([]string{
		"rules: [" + strings.Join(rules, ", ") + "]",
		"anonymous: {pull: [public]}",
		"limits: {accountRequests: 1000000, addressRequests: 1000000, wrongPasswords: 1000000}",
		"settings: {machineAccounts: [user-machines]}",
		fmt.Sprintf("teams: [{name: shop, admins: %s}, {name: bank, admins: %s}]", who("shop"), who("bank")),
		fmt.Sprintf("trust: [{issuer: %q, keys: %q, audience: flotilla, passwordLifetime: 3h, robots: [%s]}]", m.provider.URL, m.provider.Keys(), strings.Join(trusted, ", ")),
		fmt.Sprintf("login: {issuer: %q, client: %s, secret: %q, ca: %q, groups: groups, who: ['*']}", m.provider.URL, idptest.ClientID, idptest.ClientSecret, m.provider.CA),
		fmt.Sprintf(`tokenServer: {realm: "https://auth.example", service: registry, issuer: acme, jwks: '{"kid":"1","kty":"OKP","crv":"Ed25519","x":%q}'}`, publicKey),
	}, "\n")
	_, _, err := api.Document(m.catalog, m.auth, nil).Apply(m.t.Context(), []byte(document), settings.ApplyOptions{})
	m.must(err)
	addRobot("shop+ci")
}

func (m *rightsMesh) startHandlers() {
	cfg := m.cfg
	cfg.Auth = m.auth
	cfg.Log = slog.New(slog.DiscardHandler)
	cfg.Observe = func(api.Served) {}
	cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
	cfg.RedactedMetrics = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	cfg.IdleUploadBytes = func(context.Context) int64 { return 424242 }
	var err error
	m.plain, err = api.New(cfg)
	m.must(err)

	fakes := rightsFakes{}
	cfg.Fleet = fakeRightsFleet{}
	cfg.Mirror = fakeRightsMirror{}
	cfg.Admin.Deleter = fakes
	cfg.Admin.Undeleter = fakes
	cfg.Admin.Releases = fakes
	cfg.Admin.Quotas = fakes
	cfg.Admin.Findings = fakes
	cfg.Admin.Machines = fakes
	cfg.Admin.Forecast = fakes.forecast
	m.withFakes, err = api.New(cfg)
	m.must(err)
}

func serveWith(h http.Handler, c credential, method, target, body string, cookies ...*http.Cookie) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, rightsOrigin+target, strings.NewReader(body))
	r.Header.Set("Accept", "text/html")
	if strings.Contains(body, "=") {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if c.authorization != "" {
		r.Header.Set("Authorization", c.authorization)
	}
	if c.certificate != nil {
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{c.certificate}}}
	}
	if c.session != nil {
		r.AddCookie(c.session)
	}
	for _, cookie := range cookies {
		r.AddCookie(cookie)
	}

	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func (m *rightsMesh) send(s *sender, needsFakes bool, request accessRequest) reply {
	h := m.plain
	if needsFakes {
		h = m.withFakes
	}
	if session := s.current.session; session != nil && strings.Contains(request.body, "VERSION") {
		request.body = strings.Replace(request.body, "VERSION", m.auth.AccountVersion(m.findOwner(session).Name()), 1)
	}
	w := serveWith(h, *s.current, request.method, request.path+"?"+request.query, request.body)
	return reply{w.Code, w.Header(), w.Body.String()}
}

// decodeSuccess fails the test unless the request of a login has succeeded.
func decodeSuccess[T any](t *testing.T, w *httptest.ResponseRecorder) T {
	t.Helper()
	return decode[T](t, reply{w.Code, w.Header(), w.Body.String()}.want(t, 200, nil).body)
}

type tokenResponse struct {
	Token   string
	Refresh string `json:"refresh_token"`
}

const allScopes = "scope=repository:app:*&scope=repository:mirrored:*&scope=registry:catalog:*"

func (m *rightsMesh) fetchToken(login credential) credential {
	got := decodeSuccess[tokenResponse](m.t, serveWith(m.plain, login, "GET", "/token?"+allScopes, ""))
	return credential{authorization: "Bearer " + got.Token}
}

func (m *rightsMesh) fetchRefreshedToken(name string) credential {
	form := fmt.Sprintf("grant_type=password&access_type=offline&username=%s&password=%s", name, strings.Repeat(name, 3))
	got := decodeSuccess[tokenResponse](m.t, serveWith(m.plain, credential{}, "POST", "/token", form))

	form = "grant_type=refresh_token&refresh_token=" + got.Refresh + "&" + allScopes
	got = decodeSuccess[tokenResponse](m.t, serveWith(m.plain, credential{}, "POST", "/token", form))
	return credential{authorization: "Bearer " + got.Token}
}

func (m *rightsMesh) findSession(w *httptest.ResponseRecorder) credential {
	for _, cookie := range w.Result().Cookies() {
		if cookie.Name == "flotilla-session" {
			return credential{session: cookie}
		}
	}
	m.t.Fatalf("a login: got %d %s, want a session", w.Code, w.Body)
	return credential{}
}

func (m *rightsMesh) findOwner(session *http.Cookie) auth.Principal {
	r := httptest.NewRequest("GET", "/", nil)
	r.AddCookie(session)
	owner, err := m.auth.SessionOf(r)
	m.must(err)
	return owner
}

func (m *rightsMesh) beginSession(name, password string) credential {
	form := url.Values{"username": {name}, "password": {password}}
	return m.findSession(serveWith(m.plain, credential{}, "POST", "/login", form.Encode()))
}

func (m *rightsMesh) showCertificate(role string) credential {
	return credential{certificate: &x509.Certificate{Subject: pkix.Name{CommonName: "machine-" + role}, NotAfter: m.now().Add(time.Hour)}}
}

func (m *rightsMesh) showWorkloadToken(role string) credential {
	return showPassword("robot-"+role, m.provider.Sign(idptest.Claims{"sub": role}))
}

func (m *rightsMesh) exchangeWorkloadToken(role string) credential {
	got := decodeSuccess[admin.WorkloadPassword](m.t, serveWith(m.plain, m.showWorkloadToken(role), "POST", "/flotilla/v1/tokens/exchange", ""))
	return showPassword(got.Username, got.Password)
}

func (m *rightsMesh) logInAtProvider(role string) credential {
	m.provider.SetPerson(idptest.Claims{"sub": role, "email": role + "@example.com", "email_verified": true, "groups": []string{role}})
	begun := serveWith(m.plain, credential{}, "GET", auth.SSOPath, "")
	resp, err := m.provider.Client().Transport.RoundTrip(httptest.NewRequest("GET", begun.Header().Get("Location"), nil))
	m.must(err)
	m.must(resp.Body.Close())

	callback := strings.TrimPrefix(resp.Header.Get("Location"), rightsOrigin)
	return m.findSession(serveWith(m.plain, credential{}, "GET", callback, "", begun.Result().Cookies()...))
}

// issuePasswords returns two passwords of an account of the provider. One has the label "taken".
func (m *rightsMesh) issuePasswords(role string) (forRepositories, withAllRights string) {
	person := m.findOwner(m.logInAtProvider(role).session)
	forRepositories, _, err := m.auth.IssuePassword(m.t.Context(), person, "taken")
	m.must(err)
	withAllRights, _, err = m.auth.IssuePasswordWithAllRights(m.t.Context(), person, "all")
	m.must(err)
	return forRepositories, withAllRights
}

func (m *rightsMesh) signExternalToken(access string) credential {
	encode := base64.RawURLEncoding.EncodeToString
	claims, err := json.Marshal(map[string]any{
		"iss": "acme", "aud": "registry", "sub": root, "exp": m.now().Add(time.Hour).Unix(), "access": json.RawMessage("[" + access + "]"),
	})
	m.must(err)
	text := encode([]byte(`{"alg":"EdDSA","kid":"1"}`)) + "." + encode(claims)
	return credential{authorization: "Bearer " + text + "." + encode(ed25519.Sign(m.tokenServerKey, []byte(text)))}
}

// These are the traits that a way of logging in adds to those of a role.
const (
	anonymousTraits = isAccepted | showsNothing
	tokenTraits     = isAccepted | isLoggedIn | isAccount
	passwordTraits  = tokenTraits | isDirect
)

func (m *rightsMesh) listSendersWithPasswords() []*sender {
	withPassword := func(name string, has trait) *sender {
		return &sender{name: name, traitsAt: everywhere(has | passwordTraits), logIn: func() credential { return showOwnPassword(name) }}
	}
	fixed := func(name string, has trait, c credential) *sender {
		return &sender{name: name, traitsAt: everywhere(has), logIn: func() credential { return c }}
	}

	senders := []*sender{
		withPassword(root, repositoryRights|managementRights|isUser),
		withPassword("scanner", isScanRobot),
		withPassword("shop+ci", 0),
		fixed("an anonymous client", anonymousTraits, credential{}),
		fixed("a wrong password", isRefused, showPassword(root, "not the password")),
		fixed("the mesh's secret", isOperator|managementRights|isRefused, credential{authorization: "Bearer 1.good"}),
		fixed("another mesh's secret", isRefused, credential{authorization: "Bearer 1.bad"}),
	}
	for _, r := range slices.Concat(commonRoles, furtherRoles) {
		senders = append(senders, withPassword("user-"+r.name, r.has|isUser))
	}
	return senders
}

func (m *rightsMesh) listSendersOfOtherWays() (senders []*sender) {
	add := func(name string, traitsAt func(string) trait, logIn func() credential) {
		senders = append(senders, &sender{name: name, traitsAt: traitsAt, logIn: logIn})
	}
	// A browser attaches its cookie to every request, so only pages may accept it.
	onPages := func(has trait) func(string) trait {
		return func(path string) trait {
			if isPagePath(path) {
				return has | passwordTraits | hasSession
			}
			return anonymousTraits
		}
	}
	// There a client with a certificate is invited to log in at the token server.
	exceptAtVersionCheck := func(has trait) func(string) trait {
		return func(path string) trait {
			if strings.TrimSuffix(path, "/") == "/v2" {
				return isRefused
			}
			return has
		}
	}

	for _, r := range commonRoles {
		user, robot, person := "user-"+r.name, "robot-"+r.name, r.name+"@example.com"
		direct := everywhere(r.has | passwordTraits)
		inRepositories := r.has & repositoryRights
		limited, unlimited := m.issuePasswords(r.name)

		add("the secret of "+robot, direct, func() credential { return showOwnPassword(robot) })
		add("the htpasswd line of "+r.name, direct, func() credential { return showOwnPassword("file-" + r.name) })
		add("the certificate of "+r.name, exceptAtVersionCheck(r.has|passwordTraits), func() credential { return m.showCertificate(r.name) })
		add("the workload of "+robot, everywhere(r.has|passwordTraits|isWorkload), func() credential { return m.showWorkloadToken(r.name) })
		add("the exchanged password of "+robot, direct, func() credential { return m.exchangeWorkloadToken(r.name) })
		add("the unlimited password of "+person, direct, func() credential { return showPassword(person, unlimited) })
		add("the limited password of "+person, everywhere(inRepositories|passwordTraits), func() credential { return showPassword(person, limited) })

		add("a token of "+user, everywhere(inRepositories|tokenTraits), func() credential { return m.fetchToken(showOwnPassword(user)) })
		add("a refreshed token of "+user, everywhere(inRepositories|tokenTraits), func() credential { return m.fetchRefreshedToken(user) })
		add("a token of the workload of "+robot, everywhere(inRepositories|tokenTraits), func() credential { return m.fetchToken(m.showWorkloadToken(r.name)) })

		add("a session of "+user, onPages(r.has|isUser), func() credential { return m.beginSession(user, strings.Repeat(user, 3)) })
		add("a session of "+person, onPages(r.has|isOfProvider|isFromProvider), func() credential { return m.logInAtProvider(r.name) })
		add("a session from the limited password of "+person, onPages(inRepositories|isOfProvider), func() credential { return m.beginSession(person, limited) })
	}

	add("a token of "+root, everywhere(repositoryRights|tokenTraits), func() credential { return m.fetchToken(showOwnPassword(root)) })
	add("an anonymous token", everywhere(isAccepted|isLoggedIn), func() credential { return m.fetchToken(credential{}) })

	site := showPassword(sitelist.Credentials("shop-1", m.siteSecret))
	add("a site", everywhere(isSite|isDirect), func() credential { return site })
	add("a token of a site", everywhere(isSite), func() credential { return m.fetchToken(site) })

	// The token server is responsible only for the registry API. Its subject has the name of an administrator.
	const inApp = `{"type":"repository","name":"app","actions":[%s]}, {"type":"registry","name":"catalog","actions":["*"]}`
	for actions, has := range map[string]trait{
		``:              0,
		`"pull"`:        mayPull | mayList,
		`"push"`:        0,
		`"pull","push"`: mayPull | mayList | mayPush,
		`"delete"`:      mayDelete,
		`"*"`:           repositoryRights,
	} {
		traitsAt := func(path string) trait {
			switch {
			case !strings.HasPrefix(path, "/v2"), strings.HasPrefix(path, "/v2/_flotilla/"), path == "/v2/token":
				return isRefused
			case strings.HasPrefix(path, "/v2/_catalog"): // that scope shows every repository
				return isAccepted | mayList
			}
			return has | isAccepted | isLoggedIn
		}
		add("the token server's token for "+actions, traitsAt, func() credential { return m.signExternalToken(fmt.Sprintf(inApp, actions)) })
	}
	return senders
}

type plainSealer struct{}

func (plainSealer) Seal(_, text string) ([]byte, error) { return []byte(text), nil }
func (plainSealer) Unseal(_ string, sealed []byte) (string, bool, error) {
	return string(sealed), true, nil
}

// rightsFakes answer with what only some senders may see, or with the rights that the handler has passed to them.
type rightsFakes struct {
	apitest.Deleter
	apitest.Releases
	apitest.Quotas
	apitest.Findings
	apitest.Machines
}

func listTrue(facts map[string]bool) (names []string) {
	for name, isTrue := range facts {
		if isTrue {
			names = append(names, name)
		}
	}
	return names
}

func (rightsFakes) Delete(context.Context, admin.DeletionRequest) (admin.Deletion, error) {
	return admin.Deletion{}, nil
}

func (f rightsFakes) DeleteAsAdmin(ctx context.Context, r admin.DeletionRequest) (admin.Deletion, error) {
	return f.Delete(ctx, r)
}

func (rightsFakes) PlanUndelete(_ context.Context, q admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error) {
	plan := metadata.Undeletion{Repo: q.Repository}
	if q.Reference == "image" {
		plan.Manifests = []digest.Digest{anyDigest}
	}
	return admin.Undeletion{Images: []admin.UndeletedImage{{Digest: anyDigest}}}, plan, nil
}

func (rightsFakes) ListReleases(_ context.Context, v api.ReleaseViewer, _ admin.ReleaseQuery) (admin.ReleaseList, error) {
	return admin.ReleaseList{Warnings: listTrue(map[string]bool{
		"lists app": v.MayList("app"), "sees accounts": v.SeesAccounts, "counts sites": v.CountsSites, "sees site names": v.SeesSiteNames,
	})}, nil
}

func (rightsFakes) PlanRollback(context.Context, api.ReleaseViewer, admin.RollbackRequest) (admin.RollbackPlan, error) {
	return admin.RollbackPlan{Plan: "p1", Changes: []admin.ReleaseChange{{Repository: "app", Tag: "v1", From: anyDigest, To: anyDigest}}}, nil
}

func (rightsFakes) QuotasOf(_ context.Context, repos []string) (quotas []admin.QuotaUsage, _ error) {
	for _, repo := range repos {
		quotas = append(quotas, admin.QuotaUsage{Quota: admin.Quota{Repositories: []string{"quota of " + repo}}})
	}
	return quotas, nil
}

func (rightsFakes) CheckManifests(context.Context, string, []oci.Manifest, bool) error { return nil }

func (rightsFakes) Scanning() admin.Scanning { return admin.Scanning{Robot: "scanner"} }

func (rightsFakes) ListTargets(context.Context, api.FindingsViewer, []string) (admin.ScanTargets, error) {
	return admin.ScanTargets{}, nil
}

func (rightsFakes) Search(_ context.Context, v api.FindingsViewer, _ admin.VulnerabilityQuery) (admin.Vulnerabilities, error) {
	facts := listTrue(map[string]bool{"reads app": v.MayRead("app"), "sees places": v.SeesPlaces, "sees sites of app": v.MaySeeSites("app")})
	return admin.Vulnerabilities{Next: strings.Join(facts, ", ")}, nil
}

func (rightsFakes) ListMachines(context.Context) (admin.MachineList, error) {
	return admin.MachineList{
		Machines: []admin.MachineStatus{{Machine: "own-machine", Account: "user-machines"}, {Machine: "foreign-machine", Account: "other"}},
		Images: []admin.RunningImageStatus{
			{Name: "own-image", Account: "user-machines"},
			{Name: "foreign-image", Account: "other"},
			{Name: "image-of-app", Repository: "app", Account: "user-machines", Machines: []string{"runs-app"}},
		},
	}, nil
}

func (rightsFakes) forecast(context.Context, admin.ForecastQuery) (admin.Forecast, error) {
	return admin.Forecast{Groups: []admin.ForecastGroup{{Names: []string{"named-site"}, Have: []admin.ForecastImage{{Name: "app:earlier"}}}}}, nil
}

type fakeRightsFleet struct{ apitest.Fleet }

func (fakeRightsFleet) CountSites() int { return 0 }

func (fakeRightsFleet) ListPins(context.Context) (admin.SitePinList, error) {
	return admin.SitePinList{Pins: []admin.SitePin{{Site: "pinned-*"}}}, nil
}

func (fakeRightsFleet) LocateImage(context.Context, string, oci.Reference, admin.SiteSelector) (admin.ImageAtSites, error) {
	return admin.ImageAtSites{
		Repository:   "app",
		Digest:       anyDigest,
		Lacking:      []admin.LackingSite{{Name: "lacking-site"}},
		NotRunningAt: []admin.SiteRun{{Name: "idle-site"}},
		LingeringAt:  []admin.LingeringSite{{Name: "lingering-site"}},
		Indirect:     admin.IndirectSites{Below: admin.SiteCount{Names: []string{"indirect-site"}}},
		InUseAt:      []admin.SiteUse{{Name: "using-site"}},
		UseUnknownAt: []admin.UnknownSite{{Name: "unknown-site"}},
		Rollout:      admin.Rollout{Stragglers: []admin.Straggler{{Name: "late-site"}}},
	}, nil
}

// fakeRightsMirror has the repository mirrored, which is also called short.
type fakeRightsMirror struct{ apitest.Mirror }

func (fakeRightsMirror) Resolve(_, name string) (string, bool) {
	return "mirrored", name == "mirrored" || name == "short"
}
