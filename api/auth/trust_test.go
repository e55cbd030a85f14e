package auth_test

import (
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	workloadAudience = "registry.example"
	clusterIssuer    = "https://kubernetes.default.svc.cluster.local"
	untrustedKey     = "not signed with a key that this registry trusts"
)

// workloadMesh has two nodes, and trusts the main branch of one project at a CI system as the robot ci.
type workloadMesh struct {
	t        *testing.T
	clock    *clock
	leader   *node
	follower *node
	ci       *idptest.Provider
}

func newWorkloadMesh(t *testing.T) *workloadMesh {
	m := &workloadMesh{t: t, clock: morning()}
	m.ci = idptest.New(t, m.clock.now)
	m.leader = newNode(t, newAgreed(), m.clock, nil)
	m.follower = m.startFollower()
	if _, _, err := m.leader.AddUser(t.Context(), "test", "root", rootPassword, true); err != nil {
		t.Fatal(err)
	}
	if warnings := m.apply(`rules: [{who: [ci, till], repositories: ["team/**"], allow: [pull, push]}]` + "\nrobots: [{name: ci}]\n" + m.trust("refs/heads/main")); len(warnings) > 1 {
		t.Fatalf("warnings beside that of the rule: %q", warnings)
	}
	return m
}

func (m *workloadMesh) startFollower() *node {
	return newNode(m.t, m.leader.agreed, m.clock, func(cfg *auth.Config) {
		cfg.RequestKeys = func(ctx context.Context, issuer string) error {
			if err := m.leader.Sync(ctx); err != nil { // without a quorum there is no leader to ask
				return err
			}
			return m.leader.RefreshIssuerKeys(ctx, issuer)
		}
	})
}

// trust returns the section that trusts this ref of the project.
func (m *workloadMesh) trust(ref string) string {
	return fmt.Sprintf("trust:\n- {issuer: %q, ca: %q, audience: %s, robots: [{robot: ci, claims: {repository_id: 74, ref: %q}}]}\n", m.ci.URL, m.ci.CA, workloadAudience, ref)
}

func trustDocument(n *node) settings.Document {
	return settings.Document{Store: n.replica, Sections: slices.Concat([]settings.Section{n.PolicySection(), n.TrustSection()}, n.AccountSections())}
}

func (m *workloadMesh) apply(text string) (warnings []string) {
	m.t.Helper()
	_, result, err := trustDocument(m.follower).Apply(m.t.Context(), []byte(text), settings.ApplyOptions{Actor: "test"})
	if err != nil {
		m.t.Fatal(err)
	}
	return result.Warnings
}

// job returns the token of a trusted job, with changes to its claims.
func (m *workloadMesh) job(changes idptest.Claims) string {
	claims := idptest.Claims{"aud": workloadAudience, "sub": "repo:acme/app:ref:refs/heads/main", "repository_id": "74", "ref": "refs/heads/main"}
	maps.Copy(claims, changes)
	return m.ci.Sign(claims)
}

func (m *workloadMesh) accepts(robot, token string) {
	m.t.Helper()
	for range 2 { // the second login comes from the cache
		wantErr(m.t, "a push", m.follower.may(basic(robot, token), "team/app", auth.Push), nil)
	}
}

// refuses checks all three ways to present a password, and returns the message.
func (m *workloadMesh) refuses(robot, token, cause string) string {
	m.t.Helper()
	_, byBasic := m.follower.Identify(basic(robot, token))
	_, byGet := m.follower.get(m.t, robot, token, nil)
	_, byPost := m.follower.post(m.t, url.Values{"grant_type": {"password"}, "username": {robot}, "password": {token}})
	for _, err := range []error{byBasic, byGet, byPost} {
		if !errors.Is(err, oci.ErrUnauthorized) || !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), token) {
			m.t.Fatalf("got %v, want a refusal with %q", err, cause)
		}
	}
	return byBasic.Error()
}

// derivedLogins logs in with a token, and returns a check for each kind of token that the mesh gives for it.
func (m *workloadMesh) derivedLogins(token string) map[string]func() error {
	m.t.Helper()
	issued := m.follower.offline(m.t, "ci", token, "repository:team/app:pull")
	refresh := func() (tokens, error) {
		return m.leader.post(m.t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {issued.Refresh}, "scope": {"repository:team/app:pull"}})
	}
	refreshed, err := refresh()
	wantErr(m.t, "a refresh", err, nil)
	form := httptest.NewRequest(http.MethodPost, "/login", strings.NewReader(url.Values{"username": {"ci"}, "password": {token}}.Encode()))
	form.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	_, cookie, err := m.follower.BeginSession(httptest.NewRecorder(), form, true)
	if err != nil {
		m.t.Fatal(err)
	}
	page := httptest.NewRequest(http.MethodGet, "/", nil)
	page.AddCookie(cookie)
	checks := map[string]func() error{
		"the cached password":    func() error { return m.follower.may(basic("ci", token), "team/app", auth.Pull) },
		"the access token":       func() error { return m.leader.may(bearer(issued.Token), "team/app", auth.Pull) },
		"the token of a refresh": func() error { return m.leader.may(bearer(refreshed.Token), "team/app", auth.Pull) },
		"the refresh token":      func() error { _, err := refresh(); return err },
		"the session":            func() error { _, err := m.leader.SessionOf(page); return err },
	}
	for what, check := range checks {
		wantErr(m.t, what, check(), nil)
	}
	return checks
}

func TestWorkloadTokenIsAPassword(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		token := m.job(idptest.Claims{"aud": []string{"another", workloadAudience}, "padding": strings.Repeat("x", 5700)})
		if len(token) < 8000 || len(token) > 8<<10 {
			t.Fatalf("the token has %d bytes", len(token))
		}
		m.accepts("ci", token)
		wantErr(t, "another repository", m.follower.may(basic("ci", token), "other/app", auth.Pull), oci.ErrDenied)
		p, err := m.leader.Identify(bearer(m.follower.token(t, "ci", token)))
		if issuer, subject, _ := p.Workload(); err != nil || p.Name() != "ci" || issuer != m.ci.URL || subject != "repo:acme/app:ref:refs/heads/main" {
			t.Errorf("%s, %s, %s: %v", p.Name(), issuer, subject, err)
		}
		m.derivedLogins(token)
		m.refuses("ci", m.job(idptest.Claims{"padding": strings.Repeat("x", 6000)}), "longer than 8 KiB")
		m.refuses("Not a robot", token, "name of a robot")
		wantErr(t, "the token as a bearer token", m.follower.may(bearer(token), "team/app", auth.Pull), oci.ErrUnauthorized)
		wantErr(t, "no password", m.follower.may(basic("ci", ""), "team/app", auth.Pull), oci.ErrUnauthorized)
		if got := m.follower.Refusals().Token; got != 6 {
			t.Errorf("%d refused tokens", got)
		}
	})
}

func TestWorkloadTokenMayEndInBlanks(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.accepts("ci", m.job(nil)+" \r\n")
	})
}

func TestRemovingTrustedRobotWarns(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		const want = "a trust entry lets workloads log in as ci"
		if warnings := strings.Join(m.apply("robots: []"), "\n"); !strings.Contains(warnings, want) {
			t.Errorf("warnings of the document: %s", warnings)
		}
		if rules := m.leader.RulesAbout("ci"); !slices.Contains(rules, want) {
			t.Errorf("rules about the robot: %q", rules)
		}
	})
}

func TestWorkloadAlgorithms(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
		wantErr(t, "a key", err, nil)
		m.ci.RotateTo(rsaKey, "RS256")
		byRSA := m.job(nil)
		m.ci.RotateTo(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), "EdDSA")
		m.clock.pass(time.Minute)
		m.accepts("ci", byRSA)
		m.accepts("ci", m.job(nil))
	})
}

func TestWorkloadRefusesWrongAudience(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		for _, audience := range []any{"https://github.com/acme", []string{"registry", "example"}, nil} {
			if message := m.refuses("ci", m.job(idptest.Claims{"aud": audience}), "another audience"); strings.Contains(message, workloadAudience) {
				t.Errorf("the refusal names the right audience: %s", message)
			}
		}
	})
}

func TestWorkloadRefusesWrongClaims(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		const cause = "no trust entry lets its claims log in as"
		for _, claims := range []idptest.Claims{{"repository_id": "740"}, {"repository_id": nil}, {"ref": "refs/heads/main2"}, {"ref": "refs/heads/Main"}, {"ref": "*"}} {
			m.refuses("ci", m.job(claims), cause)
		}
		stranger := m.job(idptest.Claims{"repository_id": "75"})
		for _, name := range []string{"root", "nobody"} {
			if got, want := m.refuses(name, stranger, cause), strings.Replace(m.refuses("ci", stranger, cause), "as ci", "as "+name, 1); got != want {
				t.Errorf("the refusal tells which robots exist: %s", got)
			}
		}
		m.apply(m.trust("refs/tags/v*"))
		m.accepts("ci", m.job(idptest.Claims{"ref": "refs/tags/v1/x", "repository_id": 74}))
		m.refuses("ci", m.job(idptest.Claims{"ref": "refs/heads/refs/tags/v1"}), cause)

		if warnings := m.apply(strings.Replace(m.trust("refs/heads/main"), "robot: ci", "robot: root", 1)); len(warnings) != 1 {
			t.Errorf("warnings: %q", warnings)
		}
		m.refuses("root", m.job(nil), "no robot root")
	})
}

func TestWorkloadRefusesExpired(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.refuses("ci", m.job(idptest.Claims{"exp": nil}), "no expiry")
		m.refuses("ci", m.job(idptest.Claims{"nbf": m.clock.now().Add(6 * time.Minute).Unix()}), "not valid yet")
		m.accepts("ci", m.job(idptest.Claims{"nbf": m.clock.now().Add(time.Minute).Unix()}))
		token := m.job(nil)
		m.accepts("ci", token)
		m.clock.pass(time.Hour)
		m.refuses("ci", token, "expired")
	})
}

func TestExpiredWorkloadTokensAreNotGuesses(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		expired := m.job(nil)
		m.clock.pass(2 * time.Hour)
		m.ci.Rotate()
		m.ci.RetireOldKeys()
		m.leader.RefreshDueKeys(t.Context())
		for range 30 {
			m.refuses("ci", expired, "expired")
		}
		m.accepts("ci", m.job(nil))

		forged := m.job(idptest.Claims{"iss": "https://other.example"})
		var err error
		for range 51 {
			_, err = m.follower.Identify(basic("ci", forged))
		}
		wantErr(t, "after 50 forgeries", err, oci.ErrTooManyRequests)
	})
}

// withHeader returns the header and payload of a token like the given one, ready for a signature.
func withHeader(token, header string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(header)) + "." + strings.Split(token, ".")[1]
}

func TestWorkloadRefusesAlgNone(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		for _, name := range []string{"none", "None"} {
			m.refuses("ci", withHeader(m.job(nil), `{"alg":"`+name+`"}`)+".", "not signed with RSA")
		}
	})
}

func TestWorkloadRefusesHMACMadeWithPublicKey(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		keys, err := idp.ParseKeys([]byte(m.ci.Keys()))
		wantErr(t, "the keys", err, nil)
		der, err := x509.MarshalPKIXPublicKey(keys.Keys()[0].Public)
		wantErr(t, "the key", err, nil)
		unsigned := withHeader(m.job(nil), `{"alg":"HS256","kid":"`+keys.Keys()[0].ID+`"}`)
		for _, secret := range [][]byte{der, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), []byte(m.ci.Keys())} {
			mac := hmac.New(sha256.New, secret)
			mac.Write([]byte(unsigned))
			m.refuses("ci", unsigned+"."+base64.RawURLEncoding.EncodeToString(mac.Sum(nil)), "not signed with RSA")
		}
	})
}

func TestWorkloadRefusesUnknownKey(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		other := idptest.New(t, m.clock.now)
		forged := other.Sign(idptest.Claims{"iss": m.ci.URL, "aud": workloadAudience, "repository_id": "74", "ref": "refs/heads/main"})
		m.clock.pass(time.Minute)
		fetches, version := m.ci.KeyFetches(), m.leader.Version()
		for range 5 {
			m.refuses("ci", forged, untrustedKey)
			m.clock.pass(1500 * time.Millisecond)
		}
		if got := m.ci.KeyFetches() - fetches; got != 1 || m.leader.Version() != version {
			t.Errorf("%d fetches and %d writes", got, m.leader.Version()-version)
		}
		m.refuses("ci", other.Sign(nil), untrustedKey)
		if other.KeyFetches() > 0 {
			t.Error("a token made the mesh fetch keys from an issuer that it does not trust")
		}
		genuine, changed := strings.Split(m.job(idptest.Claims{"ref": "x"}), "."), strings.Split(m.job(nil), ".")
		m.refuses("ci", genuine[0]+"."+changed[1]+"."+genuine[2], untrustedKey)
	})
}

func TestWorkloadRefusesSecondClusterWithSameIssuer(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		a, b := m.ci, idptest.New(t, m.clock.now)
		entry := func(cluster *idptest.Provider, robot string) string {
			return fmt.Sprintf("- {issuer: %q, keys: %q, audience: %s, robots: [{robot: %s, claims: {kubernetes.io/namespace: pos, sub: 'system:serviceaccount:*'}}]}\n",
				clusterIssuer, cluster.Keys(), workloadAudience, robot)
		}
		pod := idptest.Claims{"iss": clusterIssuer, "aud": []string{workloadAudience}, "sub": "system:serviceaccount:pos:till", "kubernetes.io": idptest.Claims{"namespace": "pos"}}
		const robots = "robots: [{name: ci}, {name: till}]\ntrust:\n"
		m.apply(robots + entry(a, "till"))
		m.accepts("till", a.Sign(pod))
		m.refuses("till", b.Sign(pod), untrustedKey)

		m.apply(robots + entry(a, "till") + entry(b, "ci"))
		m.accepts("ci", b.Sign(pod))
		m.refuses("till", b.Sign(pod), "no trust entry")
		m.refuses("ci", a.Sign(pod), "no trust entry")

		m.apply(robots + entry(a, "till") + entry(b, "till"))
		ofA, ofB := m.follower.token(t, "till", a.Sign(pod)), m.follower.token(t, "till", b.Sign(pod))
		m.apply(robots + entry(a, "till"))
		_, err := m.leader.Identify(bearer(ofA))
		wantErr(t, "the cluster that stays", err, nil)
		_, err = m.leader.Identify(bearer(ofB))
		wantErr(t, "the removed cluster", err, oci.ErrUnauthorized)
		if left := m.leader.list("auth/trust/keys/"); len(left) > 0 {
			t.Errorf("fetched keys outlast their entry: %s", left[0].Value)
		}
	})
}

func TestMeshTokensEndWithTheWorkloadToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		token := m.job(idptest.Claims{"exp": m.clock.now().Add(90 * time.Second).Unix()})
		issued := m.follower.offline(t, "ci", token, "")
		if issued.ExpiresIn != 90 {
			t.Errorf("expires_in is %d", issued.ExpiresIn)
		}
		checks := m.derivedLogins(token)
		m.clock.pass(90 * time.Second)
		for what, check := range checks {
			wantErr(t, what, check(), oci.ErrUnauthorized)
		}
		_, err := m.startFollower().Identify(bearer(issued.Token))
		wantErr(t, "a token that is not cached", err, oci.ErrUnauthorized)
	})
}

func TestMeshTokensEndWithTheTrust(t *testing.T) {
	for name, withdraw := range map[string]func(*workloadMesh){
		"entry removed":  func(m *workloadMesh) { m.apply("trust: []") },
		"claims changed": func(m *workloadMesh) { m.apply(m.trust("refs/heads/release")) },
		"robot removed":  func(m *workloadMesh) { m.apply("robots: []") },
		"robot expired":  func(m *workloadMesh) { m.apply("robots: [{name: ci, expires: 2020-01-01}]") },
		"key withdrawn": func(m *workloadMesh) {
			m.ci.Rotate()
			m.ci.RetireOldKeys()
			m.clock.pass(time.Minute)
			m.accepts("ci", m.job(nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newWorkloadMesh(t)
				checks := m.derivedLogins(m.job(nil))
				withdraw(m)
				for what, check := range checks {
					wantErr(t, what, check(), oci.ErrUnauthorized)
				}
			})
		})
	}
}

func TestWorkloadKeyRotationNeedsNoRestart(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.leader.token(t, "root", rootPassword) // creates the signing key before writes are counted
		old := m.job(nil)
		m.ci.Rotate()
		m.clock.pass(time.Minute)
		fetches, fresh := m.ci.KeyFetches(), m.job(nil)
		var jobs sync.WaitGroup
		for range 8 {
			jobs.Go(func() { m.accepts("ci", fresh) })
		}
		jobs.Wait()
		m.accepts("ci", old)

		version := m.leader.Version()
		for range 16 {
			m.clock.pass(time.Minute)
			m.leader.RefreshDueKeys(t.Context())
		}
		if got := m.ci.KeyFetches() - fetches; got != 2 || m.leader.Version() != version {
			t.Errorf("%d fetches, and %d writes for unchanged keys", got, m.leader.Version()-version)
		}
		m.ci.RetireOldKeys()
		m.clock.pass(15 * time.Minute)
		m.leader.RefreshDueKeys(t.Context())
		m.refuses("ci", old, untrustedKey)
		m.accepts("ci", fresh)
	})
}

func TestWorkloadProviderDownLocksOutNobody(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.leader.token(t, "root", rootPassword) // creates the signing key before writes are counted
		m.ci.SetDown(true)
		version := m.leader.Version()
		for range 3 {
			m.clock.pass(24 * time.Hour)
			m.leader.RefreshDueKeys(t.Context())
		}
		m.accepts("ci", m.job(nil))
		wantErr(t, "a password", m.follower.may(basic("root", rootPassword), "team/app", auth.Push), nil)
		if got := m.follower.IssuerWarnings(); len(got) != 1 || !strings.Contains(got[0], "since 2026-03-05T08:00:00Z") || !strings.Contains(got[0], "503") || m.leader.Version() != version+1 {
			t.Errorf("%d writes, and the warnings %q", m.leader.Version()-version, got)
		}
		m.ci.SetDown(false)
		m.clock.pass(time.Minute)
		m.leader.RefreshDueKeys(t.Context())
		if got := m.follower.IssuerWarnings(); got != nil {
			t.Errorf("after the outage: %q", got)
		}
	})
}

func TestWorkloadInCutOffZoneAndAfterRestart(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.leader.RefreshDueKeys(t.Context()) // no client has requested a token yet
		m.leader.fail(oci.ErrUnavailable)
		m.ci.SetDown(true)
		m.clock.pass(90 * 24 * time.Hour)
		for range 2 {
			m.accepts("ci", m.job(nil))
			wantErr(t, "a token", m.follower.may(bearer(m.follower.token(t, "ci", m.job(nil), "repository:team/app:pull")), "team/app", auth.Pull), nil)
			m.follower = m.startFollower()
		}
		m.ci.SetDown(false)
		m.ci.Rotate()
		m.refuses("ci", m.job(nil), untrustedKey)
		m.leader.fail(nil)
		m.clock.pass(time.Minute)
		m.accepts("ci", m.job(nil))
	})
}

func TestTrustWarnsOfKeysThatCannotBeFetched(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply("trust: []")
		withoutCA := strings.Replace(m.trust("refs/heads/main"), fmt.Sprintf("ca: %q, ", m.ci.CA), "", 1)
		if got := m.apply(withoutCA); len(got) != 1 || !strings.Contains(got[0], "cannot fetch") || !strings.Contains(got[0], "certificate") {
			t.Errorf("warnings: %q", got)
		}
		m.refuses("ci", m.job(nil), untrustedKey)
		m.clock.pass(minimalPause)
		if got := m.apply(m.trust("refs/heads/main")); got != nil {
			t.Errorf("with the certificate: %q", got)
		}
		m.accepts("ci", m.job(nil))
	})
}

// minimalPause is the least time between two fetches with the same certificates.
const minimalPause = 10 * time.Second

func TestTrustSectionRefusesMistakes(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		entry := func(issuer, fields, claims string) string {
			return fmt.Sprintf("- {issuer: %q, %s robots: [{robot: ci, claims: {%s}}]}\n", issuer, fields, claims)
		}
		const ci, github, audience = "https://ci.example", "https://token.actions.githubusercontent.com", "audience: r,"
		for _, row := range [][2]string{
			{entry(ci, "", "sub: a"), "audience is required"},
			{entry(ci, audience, ""), "line 2: trust[0].robots[0]: claims must name"},
			{entry(ci, audience, "aud: r, sub: '*'"), "claims must name"},
			{entry(ci, audience, "sub: 'a*b'"), "not at the end"},
			{entry(ci, audience, "sub: ''"), "needs a name and a value"},
			{entry(ci, audience, "sub: a, ref: "), "must be a string"},
			{entry(ci, audience, "sub: [a]"), "must be a string"},
			{entry(ci, audience, "sub: a, sub: b"), "appears twice"},
			{entry(ci, audience, "sub: a") + entry(ci, audience, "sub: b"), "keys of trust[0]"},
			{entry(ci, audience+"keys: text,", "sub: a"), "keys holds no public key"},
			{entry(ci, audience+"ca: text,", "sub: a"), "ca holds no certificate"},
			{entry("http://ci.example", audience, "sub: a"), "https://"},
			{entry(clusterIssuer, audience, "sub: a"), "never fetched"},
			{entry("https://Kubernetes.default.svc.:443/", audience, "sub: a"), "never fetched"},
			{entry("https://kubernetes.default", audience, "sub: a"), "never fetched"},
			{entry(github, audience, "ref: refs/heads/main"), "anyone can get a token"},
			{entry(github, audience, "sub: 'repo:acme*'"), "anyone can get a token"},
			{entry("https://gitlab.com", audience, "project_id: '7*'"), "anyone can get a token"},
			{entry(github, audience, "sub: 'repo:acme/*'"), ""},
			{entry(ci, audience, "sub: a") + "robots: [{name: ci}, {name: other}]", "needs secretFrom"},
		} {
			_, _, err := trustDocument(m.leader).Apply(t.Context(), []byte("trust:\n"+row[0]), settings.ApplyOptions{DryRun: true})
			if (err == nil) != (row[1] == "") || (err != nil && !strings.Contains(err.Error(), row[1])) {
				t.Errorf("%s: got %v, want %q", row[0], err, row[1])
			}
		}
	})
}

func TestTrustExportChangesNothing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(m.trust("refs/heads/*") + fmt.Sprintf("- {issuer: %q, keys: %q, audience: r, robots: [{robot: ci, claims: {a: 'true', b: '007', c: 'null'}}]}", clusterIssuer, m.ci.Keys()))
		document, version := trustDocument(m.leader), m.leader.Version()
		text, _, err := document.Export()
		wantErr(t, "the export", err, nil)
		if changes, _, err := document.Apply(t.Context(), text, settings.ApplyOptions{}); err != nil || changes != "" || m.leader.Version() != version {
			t.Errorf("%s changes %s: %v", text, changes, err)
		}
	})
}

func TestMeshWithTrustIsNeverOpen(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		_, _, err := trustDocument(newNode(t, newAgreed(), m.clock, nil)).Apply(t.Context(), []byte(m.trust("main")), settings.ApplyOptions{})
		wantErr(t, "trust without any account", err, oci.ErrConflict)
		for _, name := range []string{"ci", "root"} {
			_, err := m.leader.RemoveAccount(t.Context(), "test", name, true)
			wantErr(t, "a removal", err, nil)
		}
		_, _, err = trustDocument(m.leader).Apply(t.Context(), []byte("trust: []"), settings.ApplyOptions{})
		wantErr(t, "a document that opens the mesh", err, oci.ErrConflict)
		newer := newNode(t, newAgreed(), m.clock, nil)
		newer.put("auth/trust/entry/x", `{"issuer":"https://ci.example","future":1}`)
		if !m.leader.HasAccounts() || !newer.HasAccounts() {
			t.Error("the mesh is open")
		}
	})
}

func TestCachedWorkloadLoginAllocatesNothing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		password := m.job(nil)
		for _, r := range []*http.Request{basic("ci", password), bearer(m.follower.token(t, "ci", password))} {
			if n := testing.AllocsPerRun(100, func() { _, _ = m.follower.Identify(r) }); n > 0 {
				t.Errorf("%v allocations", n)
			}
		}
	})
}

func TestLogNamesTheClaimsThatDoNotMatch(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		var log strings.Builder
		n := newNode(t, m.leader.agreed, m.clock, func(cfg *auth.Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
		_, err := n.Identify(basic("ci", m.job(idptest.Claims{"ref": "refs/heads/other"})))
		wantErr(t, "another branch", err, oci.ErrUnauthorized)
		if !strings.Contains(log.String(), "claims=ref\n") {
			t.Errorf("the log is %q", log.String())
		}
	})
}
