package auth_test

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	ssoDay = 24 * time.Hour
	ssoAnn = "ann@example.com"
)

// gcmSealer has one key for each of its bytes, and seals with the first.
type gcmSealer string

func newTestAEAD(key byte) cipher.AEAD {
	block, _ := aes.NewCipher(bytes.Repeat([]byte{key}, 32))
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

func (s gcmSealer) Seal(purpose, text string) ([]byte, error) {
	return newTestAEAD(s[0]).Seal(nil, nil, []byte(text), []byte(purpose)), nil
}

func (s gcmSealer) Unseal(purpose string, sealed []byte) (string, bool, error) {
	for i := range len(s) {
		if text, err := newTestAEAD(s[i]).Open(nil, nil, sealed, []byte(purpose)); err == nil {
			return string(text), i == 0, nil
		}
	}
	return "", false, fmt.Errorf("no key fits")
}

// ssoMesh is two nodes and a provider. Logins begin at first, and finish at second.
type ssoMesh struct {
	t             *testing.T
	store         *agreed
	clock         *clock
	provider      *idptest.Provider
	first, second *node
}

func newSSOMesh(t *testing.T) *ssoMesh {
	m := &ssoMesh{t: t, store: newAgreed(), clock: morning()}
	m.provider = idptest.New(t, m.clock.now)
	m.first, m.second = m.startNode("a"), m.startNode("a")
	m.mustApply(m.section("") + "\nrules: [{who: [\"group:team-a\"], repositories: [\"team-a/**\"], allow: [pull, push]}]")
	return m
}

func (m *ssoMesh) startNode(sealer gcmSealer) *node {
	return newNode(m.t, m.store, m.clock, func(cfg *auth.Config) { cfg.Sealer, cfg.PublicURL = sealer, "https://registry.example" })
}

// section returns the section "login", with more fields.
func (m *ssoMesh) section(more string) string {
	return fmt.Sprintf("login: {issuer: %q, client: %s, secret: %q, ca: %q, groups: groups, admins: [platform], %s}",
		m.provider.URL, idptest.ClientID, idptest.ClientSecret, m.provider.CA, more)
}

func ssoDocument(n *node) settings.Document {
	sections := []settings.Section{n.PolicySection(), n.LoginSection()}
	return settings.Document{Store: n.replica, Sections: append(sections, n.AccountSections()...)}
}

func (m *ssoMesh) mustApply(text string) (changes, warnings string) {
	m.t.Helper()
	changes, result, err := ssoDocument(m.first).Apply(m.t.Context(), []byte(text), settings.ApplyOptions{Actor: "test"})
	if err != nil {
		m.t.Fatal(err)
	}
	return changes, strings.Join(result.Warnings, "\n")
}

// authorize begins a login of ann with these changes to her claims, and returns the request with which
// the browser comes back from the provider.
func (m *ssoMesh) authorize(changes idptest.Claims) *http.Request {
	m.t.Helper()
	claims := idptest.Claims{"sub": "1", "email": "Ann@example.com", "email_verified": true, "groups": []string{"team-a"}}
	maps.Copy(claims, changes)
	m.provider.SetPerson(claims)
	w := httptest.NewRecorder()
	target, err := m.first.BeginSSO(w, httptest.NewRequest(http.MethodGet, auth.SSOPath, nil), "/images")
	if err != nil {
		m.t.Fatal(err)
	}
	resp, err := m.provider.Client().Transport.RoundTrip(httptest.NewRequest(http.MethodGet, target, nil))
	if err != nil {
		m.t.Fatal(err)
	}
	resp.Body.Close()
	return withCookiesOf(w, resp.Header.Get("Location"))
}

func withCookiesOf(w *httptest.ResponseRecorder, target string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, target, nil)
	for _, c := range w.Result().Cookies() {
		if c.MaxAge >= 0 {
			r.AddCookie(c)
		}
	}
	return r
}

// finishSSO returns a request with the new session.
func finishSSO(n *node, callback *http.Request) (*http.Request, error) {
	w := httptest.NewRecorder()
	_, err := n.FinishSSO(w, callback)
	return withCookiesOf(w, "/"), err
}

func (m *ssoMesh) logIn(changes idptest.Claims) (session *http.Request) {
	m.t.Helper()
	session, err := finishSSO(m.second, m.authorize(changes))
	if err != nil {
		m.t.Fatal(err)
	}
	return session
}

func (m *ssoMesh) refusesAt(n *node, callback *http.Request, kind *oci.Error, cause string) {
	m.t.Helper()
	session, err := finishSSO(n, callback)
	wantErr(m.t, cause, err, kind)
	if err == nil || !strings.Contains(err.Error(), cause) || len(session.Cookies()) > 0 {
		m.t.Errorf("got %v and the cookies %v, want a refusal with %q", err, session.Cookies(), cause)
	}
}

func (m *ssoMesh) refuses(changes idptest.Claims, cause string) {
	m.t.Helper()
	m.refusesAt(m.second, m.authorize(changes), oci.ErrDenied, cause)
}

func (m *ssoMesh) principalOf(session *http.Request) auth.Principal {
	m.t.Helper()
	p, err := m.first.SessionOf(session)
	if err != nil {
		m.t.Fatal(err)
	}
	return p
}

func (m *ssoMesh) issue(session *http.Request, label string) string {
	m.t.Helper()
	password, _, err := m.first.IssuePassword(m.t.Context(), m.principalOf(session), label)
	if err != nil {
		m.t.Fatal(err)
	}
	return password
}

func (m *ssoMesh) wantPush(what, password string, want *oci.Error) {
	m.t.Helper()
	wantErr(m.t, what, m.second.may(basic(ssoAnn, password), "team-a/app", auth.Push), want)
}

func (m *ssoMesh) wantAccounts(want ...string) {
	m.t.Helper()
	accounts, err := m.first.Accounts()
	var names []string
	for _, acc := range accounts {
		names = append(names, acc.Name)
	}
	if err != nil || !slices.Equal(names, want) {
		m.t.Errorf("accounts %q, want %q; error %v", names, want, err)
	}
}

func TestSSOFirstUserIsNoAdministrator(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		wantErr(t, "before any account", m.second.Allow(auth.Principal{}, "team-a/app", auth.Pull), oci.ErrUnauthorized)
		ann := m.principalOf(m.logIn(nil))
		m.wantAccounts(ssoAnn)
		wantErr(t, "her group's folder", m.first.Allow(ann, "team-a/app", auth.Push), nil)
		wantErr(t, "another folder", m.first.Allow(ann, "team-b/app", auth.Pull), oci.ErrDenied)
		wantErr(t, "administration", m.first.Allow(ann, "", auth.Admin), oci.ErrDenied)
		_, _, err := m.first.SetAdmin(t.Context(), "test", ssoAnn, true)
		wantErr(t, "a flag that the next login would undo", err, oci.ErrUnsupported)
	})
}

func TestSSOLoginRenewsAccountAndGroups(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password := m.issue(session, "laptop")
		token := m.first.token(t, ssoAnn, password, "repository:team-a/app:push")
		m.logIn(idptest.Claims{"groups": []string{"platform"}})
		wantErr(t, "the older session", m.first.Allow(m.principalOf(session), "", auth.Admin), nil)
		wantErr(t, "the older token", m.first.may(bearer(token), "team-a/app", auth.Push), nil)
		m.mustApply(strings.Replace(m.section(""), "[platform]", "[others]", 1))
		m.wantPush("without admins and without team-a", password, oci.ErrDenied)

		m.clock.pass(29 * ssoDay)
		m.logIn(nil)
		m.clock.pass(29 * ssoDay)
		m.wantPush("29 days after a login", password, nil)
		if notes := m.first.Notes(); len(notes) > 0 {
			t.Errorf("an account that a login renews causes the warnings %q", notes)
		}
		m.clock.pass(ssoDay)
		m.wantPush("30 days after a login", password, oci.ErrUnauthorized)
		m.first.MarkExpiredAccounts()
		m.logIn(nil)
		m.wantPush("after a late login", password, nil)

		m.clock.pass(60 * ssoDay)
		m.logIn(idptest.Claims{"sub": "2", "email": "bob@example.com"})
		m.wantAccounts("bob@example.com")
		if states := m.store.list("session/login/"); len(states) != 1 {
			t.Errorf("%d states are remembered", len(states))
		}
	})
}

func TestSSORefusesReplayedState(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		callback := m.authorize(nil)
		if _, err := finishSSO(m.second, callback); err != nil {
			t.Fatal(err)
		}
		for _, n := range []*node{m.first, m.second, m.startNode("a")} {
			m.refusesAt(n, callback, oci.ErrDenied, "already used")
		}
		m.clock.pass(21 * time.Minute)
		m.logIn(nil) // forgets the state
		m.refusesAt(m.first, callback, oci.ErrDenied, "too long")
	})
}

func TestSSORemembersStateWhileAnyNodeAcceptsItsAttempt(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		callback := m.authorize(nil)
		if _, err := finishSSO(m.second, callback); err != nil {
			t.Fatal(err)
		}

		m.clock.pass(20 * time.Minute)
		m.logIn(nil) // forgets the states that have expired

		m.clock.pass(-5 * time.Minute) // the first node's clock is behind by the whole leeway
		m.refusesAt(m.first, callback, oci.ErrDenied, "already used")
	})
}

// Two codes for one state reach two nodes, and both pass the check before either commits.
func TestSSORefusesReplayedStateAtTwoNodesAtOnce(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.logIn(nil) // creates the token key
		w := httptest.NewRecorder()
		target, err := m.first.BeginSSO(w, httptest.NewRequest(http.MethodGet, auth.SSOPath, nil), "/")
		if err != nil {
			t.Fatal(err)
		}
		var callbacks []*http.Request
		for _, name := range []string{"bob", "cid"} {
			m.provider.SetPerson(idptest.Claims{"sub": name, "email": name + "@example.com", "email_verified": true, "groups": "x"})
			resp, err := m.provider.Client().Transport.RoundTrip(httptest.NewRequest(http.MethodGet, target, nil))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			callbacks = append(callbacks, withCookiesOf(w, resp.Header.Get("Location")))
		}
		m.store.meet = func() {
			m.store.meet = nil
			if _, err := finishSSO(m.first, callbacks[0]); err != nil {
				t.Error(err)
			}
		}
		m.refusesAt(m.second, callbacks[1], oci.ErrDenied, "already used")
		m.wantAccounts(ssoAnn, "bob@example.com")
	})
}

func TestSSORefusesStateOfAnotherBrowser(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		mine, theirs := m.authorize(nil), m.authorize(nil)
		cookie, name := mine.Cookies()[0], theirs.Cookies()[0].Name
		for cause, header := range map[string]string{"has not begun": cookie.String(), "is invalid": name + "=" + cookie.Value, "invalid": name + "=AAAA"} {
			r := httptest.NewRequest(http.MethodGet, theirs.URL.String(), nil)
			r.Header.Set("Cookie", header)
			m.refusesAt(m.second, r, oci.ErrDenied, cause)
		}
		// A code from another login fails PKCE.
		stolen := mine.Clone(t.Context())
		stolen.URL.RawQuery = url.Values{"state": mine.URL.Query()["state"], "code": theirs.URL.Query()["code"]}.Encode()
		m.refusesAt(m.second, stolen, oci.ErrDenied, "refused the code")
		m.wantAccounts()
	})
}

func TestSSOLoginsInSeveralTabs(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		tabs := []*http.Request{m.authorize(nil), m.authorize(nil), m.authorize(nil), m.authorize(nil)}
		var cookies []string
		for _, tab := range tabs {
			cookies = append(cookies, tab.Header.Get("Cookie"))
		}
		var wg sync.WaitGroup
		for _, tab := range tabs {
			tab.Header.Set("Cookie", strings.Join(cookies, "; "))
			wg.Go(func() {
				if login, err := m.second.FinishSSO(httptest.NewRecorder(), tab); err != nil || login.ReturnPath != "/images" {
					t.Errorf("return to %q, error %v", login.ReturnPath, err)
				}
			})
		}
		wg.Wait()
		w := httptest.NewRecorder()
		if _, err := m.first.BeginSSO(w, tabs[0], "/"+strings.Repeat("<", 1000)); err != nil {
			t.Fatal(err)
		}
		set := w.Result().Cookies()
		if len(set) != 2 || set[0].MaxAge >= 0 || !set[1].Secure || !set[1].HttpOnly || len(set[1].String()) > 4000 {
			t.Errorf("a fifth tab sets %v", set)
		}
	})
}

func TestSSORefusesWrongAudience(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.refuses(idptest.Claims{"aud": "wiki"}, "wiki")
		m.refuses(idptest.Claims{"aud": []string{"wiki", idptest.ClientID}, "azp": "wiki"}, "wiki")
		m.wantAccounts()
	})
}

func TestSSORefusesExpiredToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.refuses(idptest.Claims{"exp": m.clock.now().Add(-time.Hour).Unix()}, "expired")
	})
}

func TestSSORefusesAlgNone(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.provider.ForgeIDTokens(func(genuine string) string { return withHeader(genuine, `{"alg":"none"}`) + "." })
		m.refuses(nil, "not signed with RSA")
		m.wantAccounts()
	})
}

func TestSSORefusesHMACMadeWithPublicKey(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		keys, err := idp.ParseKeys([]byte(m.provider.Keys()))
		wantErr(t, "the keys", err, nil)
		der, err := x509.MarshalPKIXPublicKey(keys.Keys()[0].Public)
		wantErr(t, "the key", err, nil)
		for _, secret := range [][]byte{der, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})} {
			m.provider.ForgeIDTokens(func(genuine string) string {
				unsigned, mac := withHeader(genuine, `{"alg":"HS256","kid":"`+keys.Keys()[0].ID+`"}`), hmac.New(sha256.New, secret)
				mac.Write([]byte(unsigned))
				return unsigned + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
			})
			m.refuses(nil, "not signed with RSA")
		}
		m.wantAccounts()
	})
}

func TestSSORefusesUnknownKey(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		other := idptest.New(t, m.clock.now)
		m.provider.ForgeIDTokens(func(genuine string) string {
			var claims idptest.Claims
			payload, _ := base64.RawURLEncoding.DecodeString(strings.Split(genuine, ".")[1])
			if err := json.Unmarshal(payload, &claims); err != nil {
				t.Error(err)
			}
			return other.Sign(claims)
		})
		m.refuses(nil, "unknown key")
		m.wantAccounts()
	})
}

func TestSSORefusesWrongNonce(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.refuses(idptest.Claims{"nonce": "another"}, "nonce")
		m.refuses(idptest.Claims{"nonce": nil}, "nonce")
	})
}

func TestSSORefusesWrongIssuer(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.refuses(idptest.Claims{"iss": "https://other.example"}, "issuer")
		callback := m.authorize(nil)
		callback.URL.RawQuery += "&iss=other"
		m.refusesAt(m.second, callback, oci.ErrDenied, "another issuer")
	})
}

func TestSSORefusesUnverifiedAddress(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		for _, verified := range []any{false, "false", nil} {
			m.refuses(idptest.Claims{"email_verified": verified}, "not verified")
		}
		m.provider.SetUserInfo(idptest.Claims{"email_verified": true}) // says nothing about the token's address
		m.refuses(idptest.Claims{"email_verified": nil}, "not verified")
		m.logIn(idptest.Claims{"email_verified": "true"})

		m.mustApply(m.section("name: upn"))
		m.refuses(idptest.Claims{"upn": "boss@example.com", "email_verified": false}, "not verified")
		m.refuses(nil, `claim "upn"`)
		m.logIn(idptest.Claims{"upn": ssoAnn, "email_verified": nil})
	})
}

func TestSSOTakesOverNoAccount(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.mustApply(m.section("name: user") + "\naccounts: [{name: root, admin: true, password: a long password}]\nrobots: [{name: ci, secret: 0123456789abcdef}]")
		m.logIn(idptest.Claims{"user": "ann"})
		for _, name := range []string{"root", "Root", "ci", "ann"} {
			m.refuses(idptest.Claims{"sub": "2", "user": name}, "belongs to another account")
		}
		for _, name := range []string{"operator", "anonymous", "shop+ci", "site:a", "\u212Aim", "a b"} {
			m.refuses(idptest.Claims{"sub": "2", "user": name}, "cannot be used")
		}
		m.mustApply("accounts: [{name: root, admin: true}]")
		m.wantAccounts("ann", "ci", "root")

		old := m.provider
		m.provider = idptest.New(t, m.clock.now)
		if _, warnings := m.mustApply(m.section("name: user")); !strings.Contains(warnings, "stop working: 1") {
			t.Errorf("a new issuer warns %q", warnings)
		}
		m.refuses(idptest.Claims{"user": "ann"}, "belongs to another account")
		m.provider = old
		m.mustApply(m.section("name: user"))
		m.logIn(idptest.Claims{"user": "ann"})
	})
}

func TestSSOTakesOverNoHtpasswdAccount(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		path := t.TempDir() + "/htpasswd"
		if err := os.WriteFile(path, []byte(line(t, ssoAnn, annPassword, 4)), 0o600); err != nil {
			t.Fatal(err)
		}
		withFile := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Sealer, cfg.Htpasswd = gcmSealer("a"), path })
		m.refusesAt(withFile, m.authorize(nil), oci.ErrDenied, "belongs to another account")
		withFile.wantSession(t, m.logIn(nil), false)
		wantErr(t, "the file's account in the other one's group", withFile.may(basic(ssoAnn, annPassword), "team-a/app", auth.Push), oci.ErrDenied)
		m.logIn(idptest.Claims{"groups": []string{"platform"}})
		wantErr(t, "the file's account as the other one's administrator", withFile.may(basic(ssoAnn, annPassword), "", auth.Admin), oci.ErrDenied)
	})
}

func TestSSOMeshNeedsNoLocalAccount(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.mustApply("robots: [{name: ci, secret: " + teamRobotSecret + "}]")
		m.mustApply("robots: []")
		wantErr(t, "without the last account", m.second.Allow(auth.Principal{}, "team-a/app", auth.Pull), oci.ErrUnauthorized)
	})
}

func TestAccessCheckNamesSSORefusal(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.logIn(nil)
		m.mustApply(m.section("who: [bob@example.com]"))
		check, err := m.first.OperatorManager().CheckAccess(ssoAnn, "team-a/app")
		if err != nil || check.Actions[0].Allowed || !strings.Contains(check.Actions[0].Reason, "the section login") {
			t.Errorf("%+v, %v", check, err)
		}
	})
}

func TestSSONewNameReplacesAccount(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.logIn(idptest.Claims{"email": "ann.new@example.com"})
		m.wantAccounts("ann.new@example.com")
		m.logIn(idptest.Claims{"sub": "2"})
		m.wantPush("the password of the name's former owner", password, oci.ErrUnauthorized)
	})
}

func TestSSOClaimsOfDifferentProviders(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		wantGroups := func(changes idptest.Claims, want ...string) {
			t.Helper()
			if got := m.first.DescribeSSOAccount(m.principalOf(m.logIn(changes))).Groups; !slices.Equal(got, want) {
				t.Errorf("groups %q, want %q", got, want)
			}
		}
		wantGroups(idptest.Claims{"groups": "Domain Admins"}, "Domain Admins")
		wantGroups(idptest.Claims{"groups": []string{"/b", "a", "a", "*", ""}}, "/b", "a")
		wantGroups(idptest.Claims{"groups": nil})
		m.provider.SetUserInfo(idptest.Claims{"email": ssoAnn, "email_verified": true, "groups": []string{"thin"}})
		wantGroups(idptest.Claims{"groups": nil, "email": nil, "email_verified": nil}, "thin")
		m.provider.SetUserInfo(idptest.Claims{"sub": "2", "groups": []string{"platform"}})
		m.refuses(idptest.Claims{"groups": nil}, "another subject")
		m.refuses(idptest.Claims{"groups": nil, "_claim_names": idptest.Claims{"groups": "s"}, "_claim_sources": idptest.Claims{"s": idptest.Claims{}}}, "too many groups")
		m.mustApply(strings.Replace(m.section(""), "groups: groups", "groups: realm/roles", 1))
		wantGroups(idptest.Claims{"realm": idptest.Claims{"roles": []string{"nested"}}}, "nested")
	})
}

func TestSSOAdmitsOnlyWho(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.mustApply(m.section(`who: ["*@example.org"]`))
		m.wantPush("after who has changed", password, oci.ErrUnauthorized)
		m.mustApply(m.section(`who: ["group:team-a"]`))
		m.wantPush("after that is undone", password, nil)
		m.refuses(idptest.Claims{"groups": []string{}}, "may not use")
		m.wantPush("without the group that admitted her", password, oci.ErrUnauthorized)
		m.refuses(idptest.Claims{"sub": "2", "email": "bob@example.com", "groups": []string{}}, "may not use")
		m.wantAccounts(ssoAnn)
	})
}

func TestLoginAcceptsAddressWithCapitals(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		p, err := m.second.Identify(bearer(m.second.token(t, "Ann@Example.com", password)))
		if err != nil || p.Name() != ssoAnn {
			t.Errorf("logged in as %q: %v", p.Name(), err)
		}
		if check, err := m.second.OperatorManager().CheckAccess("Ann@Example.com", "team-a/app"); err != nil || !check.Actions[0].Allowed {
			t.Errorf("access check: %+v, %v", check, err)
		}
		_, err = m.second.Identify(basic("Ann@Example.com", "a wrong password"))
		wantErr(t, "a wrong password", err, oci.ErrUnauthorized)
	})
}

func TestSSORefusesChangesThatCannotWork(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.logIn(nil)
		for text, cause := range map[string]string{
			m.section(`who: ["*@Example.com"]`):                              "write *@example.com",
			m.section(`who: [Example.com]`):                                  `or "*@example.com" for a domain`,
			m.section(`who: [staff]`):                                        "write group:staff",
			m.section(`who: ["team:shop"]`):                                  "robots of teams",
			`accounts: [{name: ann@example.com, password: a long password}]`: "an account of the identity provider",
		} {
			_, _, err := ssoDocument(m.first).Apply(t.Context(), []byte(text), settings.ApplyOptions{Actor: "test"})
			if err == nil || !strings.Contains(err.Error(), cause) {
				t.Errorf("got %v, want %q", err, cause)
			}
		}
		_, err := m.first.SetPassword(t.Context(), "test", ssoAnn, "a long password")
		wantErr(t, "an administrator sets a password", err, oci.ErrUnsupported)
		m.mustApply(m.section(`name: preferred_username, who: [ann, "group:Staff"]`))
	})
}

func TestSSOPasswords(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		laptop, server := m.issue(session, "laptop"), m.issue(session, "server")
		refresh := m.first.offline(t, ssoAnn, laptop, "").Refresh
		byPassword := m.first.beginSession(t, ssoAnn, laptop)
		_, _, err := m.first.IssuePassword(t.Context(), m.principalOf(byPassword), "another")
		wantErr(t, "a password from a password", err, oci.ErrDenied)
		for label, want := range map[string]*oci.Error{" laptop": oci.ErrConflict, "": oci.ErrUnsupported, "a\nb": oci.ErrUnsupported} {
			_, _, err := m.first.IssuePassword(t.Context(), m.principalOf(session), label)
			wantErr(t, label, err, want)
		}
		for _, setting := range m.store.list("") {
			if bytes.Contains(setting.Value, []byte(laptop)) || bytes.Contains(setting.Value, []byte(idptest.ClientSecret)) {
				t.Errorf("%s holds a secret", setting.Key)
			}
		}

		_, err = m.first.RevokePassword(t.Context(), m.principalOf(session), "laptop")
		wantErr(t, "revocation", err, nil)
		m.wantPush("the revoked password", laptop, oci.ErrUnauthorized)
		m.wantPush("the other password", server, nil)
		m.second.wantSession(t, byPassword, false)
		_, err = m.second.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refresh}})
		wantErr(t, "its refresh token", err, oci.ErrUnauthorized)

		for i := range 9 {
			m.issue(session, fmt.Sprint(i))
		}
		_, _, err = m.first.IssuePassword(t.Context(), m.principalOf(session), "eleventh")
		wantErr(t, "the eleventh password", err, oci.ErrConflict)
		_, err = m.first.RevokeAllPasswords(t.Context(), "root", ssoAnn)
		wantErr(t, "revocation by an administrator", err, nil)
		m.second.wantSession(t, session, false)
		m.logIn(nil)
		m.wantPush("after a new login", server, oci.ErrUnauthorized)
	})
}

func TestSSOKeyRotationNeedsNoRestart(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		m.provider.Rotate()
		m.provider.RetireOldKeys()
		m.logIn(nil)
		m.first.wantSession(t, session, true)
	})
}

func TestSSOProviderDownLocksOutNobodyWithPassword(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password, callback := m.issue(session, "laptop"), m.authorize(nil)
		m.provider.SetDown(true)
		m.mustApply(m.section("") + "\naccounts: [{name: root, admin: true, password: a long password}]")
		m.second = m.startNode("a")
		m.refusesAt(m.second, callback, oci.ErrUnavailable, "503")
		_, err := m.second.BeginSSO(httptest.NewRecorder(), callback, "/")
		wantErr(t, "a new login", err, oci.ErrUnavailable)
		if warnings := m.second.SSOWarnings(); len(warnings) != 1 || m.second.SSOStats() != (auth.SSOStats{Failed: 2, Accounts: 1}) {
			t.Errorf("warnings %q, figures %+v", warnings, m.second.SSOStats())
		}
		m.wantPush("the issued password", password, nil)
		m.second.wantSession(t, session, true)
		m.second.wantSession(t, m.second.beginSession(t, ssoAnn, password), true)
		m.second.wantSession(t, m.second.beginSession(t, "root", "a long password"), true)

		m.provider.SetDown(false)
		m.clock.pass(3 * time.Second)
		m.logIn(nil)
		if warnings := m.second.SSOWarnings(); len(warnings) > 0 {
			t.Errorf("after the outage: %q", warnings)
		}
	})
}

func TestSSOInZoneThatIsCutOff(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password := m.issue(session, "laptop")
		m.store.fail(oci.ErrUnavailable)
		m.refusesAt(m.second, m.authorize(nil), oci.ErrUnavailable, "quorum")
		_, _, err := m.second.IssuePassword(t.Context(), m.principalOf(session), "another")
		wantErr(t, "a new password", err, oci.ErrUnavailable)
		_, err = m.second.RevokePassword(t.Context(), m.principalOf(session), "laptop")
		wantErr(t, "a revocation", err, oci.ErrUnavailable)
		m.second = m.startNode("a")
		m.second.wantSession(t, session, true)
		m.second.wantSession(t, m.second.beginSession(t, ssoAnn, password), true)
		m.clock.pass(29 * ssoDay)
		token := m.second.token(t, ssoAnn, password, "repository:team-a/app:pull")
		wantErr(t, "a pull", m.second.may(bearer(token), "team-a/app", auth.Pull), nil)
		m.clock.pass(ssoDay)
		m.wantPush("after the account's expiry", password, oci.ErrUnauthorized)
	})
}

func TestSSOLimits(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		for range 20 {
			m.logIn(nil)
		}
		m.refusesAt(m.second, m.authorize(nil), oci.ErrTooManyRequests, "too many logins")

		// One large record stands for thousands.
		m.store.put("auth/account/large", fmt.Sprintf(`{"kind":"sso","generation":"g","expires":%q,"sso":{"issuer":%q,"subject":"x"}}%s`,
			m.clock.now().Add(ssoDay).Format(time.RFC3339), m.provider.URL, strings.Repeat(" ", 8<<20)))
		bob := idptest.Claims{"sub": "2", "email": "bob@example.com"}
		m.refuses(bob, "has reached its limit")
		if warnings := m.second.SSOWarnings(); len(warnings) != 1 {
			t.Errorf("warnings %q", warnings)
		}
		m.clock.pass(ssoDay)
		m.logIn(bob)
		m.wantAccounts(ssoAnn, "bob@example.com")
	})
}

func TestLoginSection(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		exported, _, err := ssoDocument(m.first).Export()
		if err != nil || !bytes.Contains(exported, []byte(m.provider.URL)) || bytes.Contains(exported, []byte("secret")) {
			t.Fatalf("export %s, error %v", exported, err)
		}
		version := m.first.Version()
		for _, text := range []string{string(exported), m.section("")} {
			if changes, _ := m.mustApply(text); changes != "" || m.first.Version() != version {
				t.Errorf("applying it again changes %q", changes)
			}
		}
		apply := func(n *node, text string) error {
			_, _, err := ssoDocument(n).Apply(t.Context(), []byte(text), settings.ApplyOptions{DryRun: true})
			return err
		}
		for text, cause := range map[string]string{
			"{}":                                     "anyone could do everything",
			"{client: a}":                            "login.issuer",
			"{issuer: http://id.example, client: a}": "https://",
			"{issuer: https://id.example}":           "login.client",
			"{issuer: https://id.example/.well-known/openid-configuration, client: a}": "the issuer itself",
			"{issuer: https://id.example, client: a, admins: [x]}":                     "login.groups",
			"{issuer: https://id.example, client: a, who: []}":                         "login.who",
			"{issuer: https://id.example, client: a, ca: x}":                           "login.ca",
			"{issuer: https://id.example, client: a, scopes: [a b]}":                   "login.scopes",
		} {
			if err := apply(m.first, "login: "+text); err == nil || !strings.Contains(err.Error(), cause) {
				t.Errorf("%s: got %v, want %q", text, err, cause)
			}
		}

		password := m.issue(m.logIn(nil), "laptop")
		m.mustApply("login: {}")
		m.wantPush("without single sign-on", password, oci.ErrUnauthorized)
		m.mustApply(strings.Replace(m.section(""), idptest.ClientSecret, "wrong", 1))
		m.wantPush("with it again", password, nil)
		m.refusesAt(m.second, m.authorize(nil), oci.ErrUnavailable, "client ID and secret")
		if _, warnings := m.mustApply(fmt.Sprintf("login: {issuer: %s/, client: a, ca: %q}", m.provider.URL, m.provider.CA)); !strings.Contains(warnings, "nobody can log in") || !strings.Contains(warnings, "secret is dropped") {
			t.Errorf("an issuer with a trailing slash warns %q", warnings)
		}
		// The warning has the same cause, unless a slow machine has used up its short timeout.
		if _, err := m.first.BeginSSO(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, auth.SSOPath, nil), "/"); err == nil || !strings.Contains(err.Error(), "calls itself") {
			t.Errorf("a login with that issuer: %v", err)
		}
		if accounts, _ := m.first.Accounts(); accounts[0].Kind != admin.SSOAccount {
			t.Errorf("accounts %v", accounts)
		}
	})
}

func TestSSOAfterChangeOfMeshSecret(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		if warnings := m.startNode("b").SSOWarnings(); len(warnings) != 1 {
			t.Errorf("with an unreadable secret: %q", warnings)
		}
		both := gcmSealer("ba")
		err := settings.Reseal(t.Context(), m.first.replica, auth.ListClientSecret, both.Seal, both.Unseal)
		wantErr(t, "reseal", err, nil)
		m.first, m.second = m.startNode("b"), m.startNode("b")
		m.logIn(nil)
	})
}

func TestUnreadableLoginSectionKeepsMeshClosed(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.store.put("auth/login", `{"issuer":"https://id.example","newer":true}`)
		if !m.first.HasAccounts() || len(m.first.SSOWarnings()) != 1 {
			t.Errorf("open %t, warnings %q", !m.first.HasAccounts(), m.first.SSOWarnings())
		}
		m.mustApply(m.section(""))
		m.logIn(nil)
	})
}
