package node

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const withdrawalSecret = "0123456789abcdef-secret"

// These are the credentials of a credentialSet, by what ends them together.
const (
	userLogins     = "user-password user-token user-refresh-token user-session "
	robotSecrets   = "robot-secret robot-old-secret robot-token "
	ssoLogins      = "sso-session sso-password sso-token "
	workloadGrants = "workload-token exchanged-password exchanged-token "
	meshTokens     = "user-token user-refresh-token user-session robot-token sso-session sso-token file-token " + workloadGrants
	allAccounts    = userLogins + robotSecrets + ssoLogins + workloadGrants + "user-certificate workload "
	allCredentials = allAccounts + "sso-login file-password file-token certificate token-server "
)

// credentialSet is one credential of every kind. Its names are KIND-ID.
type credentialSet struct {
	id    string
	tries map[string]func(node int) (status int) // by credential
	ended string
}

func (s credentialSet) nameOf(kind string) string {
	if kind == "sso" {
		return "sso-" + s.id + "@example.com"
	}
	return kind + "-" + s.id
}

// loginMesh is a mesh that accepts every kind of login.
type loginMesh struct {
	*cluster
	provider  *idptest.Provider // also the issuer of workloads' tokens, and the token server
	authority tls.Certificate   // of the nodes, and of client certificates
	client    *http.Client
}

func (m *loginMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

// change repeats a change until it succeeds, and waits for the nodes that a busy machine has delayed.
func (m *loginMesh) change(try func(operator auth.Manager) error) {
	m.t.Helper()
	m.await("a change", func() error { return try(m.nodes[0].auth.OperatorManager()) })
	for _, n := range m.nodes {
		m.await("the change at every node", func() error { return n.catalog.Sync(m.t.Context()) })
	}
}

func (m *loginMesh) apply(document string) {
	m.t.Helper()
	m.change(func(auth.Manager) error {
		n := m.nodes[0]
		_, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(m.t.Context(), []byte(document), settings.ApplyOptions{})
		return err
	})
}

// newClient presents a certificate for name, unless that is empty.
func (m *loginMesh) newClient(name string) *http.Client {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(m.authority.Leaf)
	if name != "" {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		m.must(err)
		template := &x509.Certificate{SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour)}
		der, err := x509.CreateCertificate(rand.Reader, template, m.authority.Leaf, key.Public(), m.authority.PrivateKey)
		m.must(err)
		config.Certificates = []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	}
	client := &http.Client{Transport: &http.Transport{DialContext: simnet.Of(m.t).DialContext, TLSClientConfig: config}, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	m.t.Cleanup(client.CloseIdleConnections)
	return client
}

// send returns the node's first answer that is no failure of the mesh. With a form, it sends a POST.
func (m *loginMesh) send(client *http.Client, node int, path string, form url.Values, prepare func(*http.Request)) (resp *http.Response, body []byte) {
	m.t.Helper()
	m.await(path, func() error {
		r, err := http.NewRequestWithContext(m.t.Context(), http.MethodGet, "https://"+m.nodes[node].Addr()+path, strings.NewReader(form.Encode()))
		m.must(err)
		if form != nil {
			r.Method = http.MethodPost
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		}
		if strings.HasPrefix(path, "/login") || path == "/account" {
			r.Header.Set("Accept", "text/html")
		}
		if prepare != nil {
			prepare(r)
		}
		if resp, err = client.Do(r); err != nil {
			return err
		}
		defer resp.Body.Close()
		if body, err = io.ReadAll(resp.Body); resp.StatusCode >= 500 {
			return fmt.Errorf("%d: %s", resp.StatusCode, body)
		}
		return err
	})
	return resp, body
}

func withCookies(cookies []*http.Cookie) func(*http.Request) {
	return func(r *http.Request) {
		for _, c := range cookies {
			if c.Value != "" {
				r.AddCookie(c)
			}
		}
	}
}

// logInAtProvider returns the node's answer to the callback.
func (m *loginMesh) logInAtProvider(node int, name string) *http.Response {
	m.provider.SetPerson(idptest.Claims{"sub": name, "email": name, "email_verified": true})
	begun, _ := m.send(m.client, node, auth.SSOPath, nil, nil)
	target, err := begun.Location()
	m.must(err)
	back, err := m.provider.Client().Transport.RoundTrip(httptest.NewRequest(http.MethodGet, target.String(), nil))
	m.must(err)
	back.Body.Close()
	callback, err := back.Location()
	m.must(err)
	resp, _ := m.send(m.client, node, callback.RequestURI(), nil, withCookies(begun.Cookies()))
	return resp
}

func (m *loginMesh) newCredentialSet(id string) *credentialSet {
	s, ctx := &credentialSet{id: id, tries: map[string]func(int) int{}}, m.t.Context()
	add := func(kind string, client *http.Client, path string, form url.Values, prepare func(*http.Request)) {
		s.tries[kind] = func(node int) int {
			resp, _ := m.send(client, node, path, form, prepare)
			return resp.StatusCode
		}
	}
	const pull = "/v2/app/manifests/none"
	addBearer := func(kind, token string) {
		add(kind, m.client, pull, nil, func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+token) })
	}
	addPassword := func(kind, tokenKind, name, password string) (refreshToken string) {
		add(kind, m.client, pull, nil, func(r *http.Request) { r.SetBasicAuth(name, password) })
		_, body := m.send(m.client, 0, "/token", url.Values{"grant_type": {"password"}, "username": {name}, "password": {password}, "access_type": {"offline"}, "scope": {"repository:app:pull"}}, nil)
		var tokens struct {
			Token   string
			Refresh string `json:"refresh_token"`
		}
		m.must(json.Unmarshal(body, &tokens))
		addBearer(tokenKind, tokens.Token)
		return tokens.Refresh
	}
	user, robot, person := s.nameOf("user"), s.nameOf("robot"), s.nameOf("sso")

	refresh := addPassword("user-password", "user-token", user, withdrawalSecret)
	add("user-refresh-token", m.client, "/token", url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refresh}}, nil)
	session, _ := m.send(m.client, 0, "/login", url.Values{"username": {user}, "password": {withdrawalSecret}}, nil)
	add("user-session", m.client, "/account", nil, withCookies(session.Cookies()))
	add("user-certificate", m.newClient(user), pull, nil, nil)
	add("certificate", m.newClient(s.nameOf("machine")), pull, nil, nil)
	addPassword("file-password", "file-token", s.nameOf("File"), withdrawalSecret)

	session = m.logInAtProvider(0, person)
	add("sso-session", m.client, "/account", nil, withCookies(session.Cookies()))
	s.tries["sso-login"] = func(node int) int {
		if resp := m.logInAtProvider(node, person); resp.StatusCode != http.StatusSeeOther {
			return resp.StatusCode
		}
		return http.StatusOK
	}
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	withCookies(session.Cookies())(r)
	p, err := m.nodes[0].auth.SessionOf(r)
	m.must(err)
	var password string
	var rotated admin.MadeAccount
	m.change(func(operator auth.Manager) (err error) {
		if password, _, err = m.nodes[0].auth.IssuePassword(ctx, p, rand.Text()); err == nil {
			rotated, err = operator.Rotate(ctx, robot, admin.NewSecret{KeepOld: time.Hour})
		}
		return err
	})
	addPassword("sso-password", "sso-token", person, password)
	addPassword("robot-secret", "robot-token", robot, rotated.Secret)
	add("robot-old-secret", m.client, pull, nil, func(r *http.Request) { r.SetBasicAuth(robot, withdrawalSecret) })
	addPassword("workload", "workload-token", robot, m.provider.Sign(nil))
	_, body := m.send(m.client, 0, "/flotilla/v1/tokens/exchange", url.Values{}, func(r *http.Request) { r.SetBasicAuth(robot, m.provider.Sign(nil)) })
	var exchanged admin.WorkloadPassword
	m.must(json.Unmarshal(body, &exchanged))
	addPassword("exchanged-password", "exchanged-token", robot, exchanged.Password)
	addBearer("token-server", m.provider.Sign(idptest.Claims{
		"sub": strings.ToUpper(s.nameOf("subject")), "aud": "registry", "access": []idptest.Claims{{"type": "repository", "name": "app", "actions": []string{"pull"}}},
	}))
	return s
}

// check tries every credential of the set at every node. A pull that is allowed finds no image.
func (m *loginMesh) check(when string, s *credentialSet) {
	m.t.Helper()
	for kind := range strings.FieldsSeq(allCredentials) {
		for node := range m.nodes {
			status := s.tries[kind](node)
			wanted := []int{http.StatusOK, http.StatusNotFound}
			if slices.Contains(strings.Fields(s.ended), kind) {
				wanted = []int{http.StatusUnauthorized, http.StatusForbidden, http.StatusSeeOther}
			}
			if !slices.Contains(wanted, status) {
				m.t.Errorf("%s %s: %s gets %d at node %d, want one of %v", when, s.id, kind, status, node, wanted)
			}
		}
	}
}

func newLoginMesh(t *testing.T, ids []string) (m *loginMesh, document string) {
	dir := t.TempDir()
	cert, key := writePair(t, dir, 1)
	hash, err := bcrypt.GenerateFromPassword([]byte(withdrawalSecret), bcrypt.MinCost)
	var lines, users, robots, bindings string
	for _, id := range ids {
		lines += fmt.Sprintf("File-%s:%s\n", id, hash)
		users += fmt.Sprintf("{name: user-%s, password: %s}, ", id, withdrawalSecret)
		robots += fmt.Sprintf("{name: robot-%s, secret: %s}, ", id, withdrawalSecret)
		bindings += fmt.Sprintf("{robot: robot-%s, claims: {sub: subject}}, ", id)
	}
	htpasswd := filepath.Join(dir, "htpasswd")
	if err := errors.Join(err, os.WriteFile(htpasswd, []byte(lines), 0o600)); err != nil {
		t.Fatal(err)
	}
	m = &loginMesh{provider: idptest.New(t, nil)}
	m.cluster = newCluster(t, 3, steady, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey, cfg.TLSClientCA, cfg.Htpasswd = cert, key, cert, htpasswd })
	m.authority, err = tls.LoadX509KeyPair(cert, key)
	m.must(err)
	m.client = m.newClient("")
	return m, fmt.Sprintf(`
rules: [{who: ["*"], repositories: [app], allow: [pull]}]
limits: {wrongPasswords: 100000, addressRequests: 100000}
accounts: [%s{name: root, admin: true, password: %s}]
robots: [%s]
login: {issuer: %q, ca: %q, client: %s, secret: %q, who: ["*"]}
trust: [{issuer: %[4]q, ca: %[5]q, audience: %[6]s, passwordLifetime: 1h, robots: [%[8]s]}]
tokenServer: {realm: "https://auth.example/auth", service: registry, issuer: %[4]q, jwks: %[9]q}`,
		users, withdrawalSecret, robots, m.provider.URL, m.provider.CA, idptest.ClientID, idptest.ClientSecret, bindings, m.provider.Keys())
}

// TestEveryCredentialAgainstEveryWithdrawal: each way to withdraw access ends exactly the credentials
// that it should, on all nodes, although they have cached the logins, and after a restart.
func TestEveryCredentialAgainstEveryWithdrawal(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		ctx := t.Context()
		var m *loginMesh
		block := func(o auth.Manager, name string) error {
			_, err := o.Block(ctx, admin.NewBlockedName{Name: name}, false)
			return err
		}
		const allNames = "user robot sso file machine subject"
		rows := []struct {
			id, names string // withdraw is called with the names of these kinds
			withdraw  func(o auth.Manager, name string) error
			ended     string
		}{
			// This row affects all accounts, so it comes before the other sets exist.
			{"revoke-all", "user", func(auth.Manager, string) error {
				_, err := m.nodes[0].auth.ReplaceKeys(ctx, "test")
				return err
			}, meshTokens},
			{"block", allNames, block, allCredentials},
			{"unblock", allNames, func(o auth.Manager, name string) error {
				if err := block(o, name); err != nil {
					return err
				}
				_, err := o.Unblock(ctx, name)
				return err
			}, ""},
			{"remove", "user robot sso", func(o auth.Manager, name string) error {
				_, err := o.Remove(ctx, name, false)
				return err
			}, allAccounts},
			{"rotate", "user robot", func(o auth.Manager, name string) error {
				in := admin.NewSecret{}
				if strings.HasPrefix(name, "user") {
					in.Password = "another password"
				}
				_, err := o.Rotate(ctx, name, in)
				return err
			}, userLogins + robotSecrets + workloadGrants},
			{"revoke-old", "robot", func(o auth.Manager, name string) error {
				_, err := o.EndOldSecrets(ctx, name)
				return err
			}, "robot-old-secret"},
			{"revoke", "sso", func(_ auth.Manager, name string) error {
				_, err := m.nodes[0].auth.RevokeAllPasswords(ctx, "test", name)
				return err
			}, ssoLogins},
		}
		var ids []string
		for _, row := range rows {
			ids = append(ids, row.id)
		}
		m, document := newLoginMesh(t, ids)
		m.apply(document)
		var sets []*credentialSet
		for _, row := range rows {
			s := m.newCredentialSet(row.id)
			m.check("before", s)
			for kind := range strings.FieldsSeq(row.names) {
				m.change(func(o auth.Manager) error { return row.withdraw(o, s.nameOf(kind)) })
			}
			s.ended, sets = row.ended, append(sets, s)
			m.check("after", s)
		}

		// A member that is down misses a block. The command and the status name it until it is back.
		absent := m.others(0, m.leader(0, 1, 2))[0]
		m.nodes[absent].crash()
		var done admin.NameBlocked
		m.await("a block", func() (err error) {
			done, err = m.nodes[0].auth.OperatorManager().Block(ctx, admin.NewBlockedName{Name: "user-unblock"}, false)
			return err
		})
		sets[slices.Index(ids, "unblock")].ended = userLogins + "user-certificate"
		isNamed := func() bool {
			_, status := m.send(m.client, 0, "/flotilla/v1/status", nil, func(r *http.Request) { r.SetBasicAuth("root", withdrawalSecret) })
			return strings.Contains(string(status), `"blocked-names"`)
		}
		if !slices.Contains(done.Unconfirmed, m.cfgs[absent].Name) || !isNamed() {
			t.Errorf("the command names %q, and the status warns: %t", done.Unconfirmed, isNamed())
		}
		m.restart(absent)
		m.await("the confirmation", func() error {
			if isNamed() {
				return errors.New("the status still warns")
			}
			return nil
		})
		for _, s := range sets {
			m.check("after a restart and", s)
		}
	})
}
