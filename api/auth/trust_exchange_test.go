package auth_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const pushScope = "repository:team/app:pull,push"

func (m *workloadMesh) trustWithPasswords(lifetime string) string {
	return strings.Replace(m.trust("refs/heads/main"), "audience:", "passwordLifetime: "+lifetime+", audience:", 1)
}

func (m *workloadMesh) exchange(r *http.Request) (password string, err error) {
	p, err := m.follower.Identify(r)
	if err != nil {
		return "", err
	}
	issued, err := m.follower.ExchangeToken(m.t.Context(), p)
	return issued.Password, err
}

func (m *workloadMesh) mustExchange(token string) string {
	m.t.Helper()
	password, err := m.exchange(basic("ci", token))
	if err != nil {
		m.t.Fatal(err)
	}
	return password
}

// listWithdrawals returns the ways to end everything that the robot ci has got for a token.
func listWithdrawals() map[string]func(*workloadMesh) {
	return map[string]func(*workloadMesh){
		"entry removed":  func(m *workloadMesh) { m.apply("trust: []") },
		"claims changed": func(m *workloadMesh) { m.apply(strings.Replace(m.trustWithPasswords("2h"), "main", "next", 1)) },
		"robot removed":  func(m *workloadMesh) { m.apply("robots: []") },
		"robot replaced": func(m *workloadMesh) { m.apply("robots: []"); m.apply("robots: [{name: ci}]") },
		"robot expired":  func(m *workloadMesh) { m.apply("robots: [{name: ci, expires: 2020-01-01}]") },
		"name blocked":   func(m *workloadMesh) { m.leader.block(m.t, "ci") },
		"rule removed":   func(m *workloadMesh) { m.apply("rules: []") },
		"robot rotated": func(m *workloadMesh) {
			_, err := m.leader.Rotate(m.t.Context(), "test", "ci", admin.NewSecret{})
			wantErr(m.t, "the rotation", err, nil)
		},
		"all tokens revoked": func(m *workloadMesh) {
			_, err := m.leader.ReplaceKeys(m.t.Context(), "test")
			wantErr(m.t, "revoke-all", err, nil)
		},
	}
}

func TestExchangedPasswordOutlastsTheToken(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		token := m.job(nil)
		_, err := m.exchange(basic("ci", token))
		wantErr(t, "an entry without passwordLifetime", err, oci.ErrDenied)
		m.apply(m.trustWithPasswords("2h"))
		m.leader.token(t, "root", rootPassword) // creates the signing key before writes are counted
		version := m.leader.Version()
		password := m.mustExchange(token)
		if m.leader.Version() != version {
			t.Error("the exchange has stored something")
		}
		for what, r := range map[string]*http.Request{
			"the password":           basic("ci", password),
			"a token from it":        bearer(m.follower.token(t, "ci", password, pushScope)),
			"a token from the job":   bearer(m.follower.token(t, "ci", token, pushScope)),
			"the password of a user": basic("root", rootPassword),
		} {
			_, err := m.exchange(r)
			wantErr(t, "exchanging "+what, err, oci.ErrDenied)
		}
		refresh := m.follower.offline(t, "ci", token, pushScope).Refresh
		m.refuses("ci", "flw_"+refresh, "invalid token")
		m.refuses("root", password, "not issued for")
		wantErr(t, "the password as a bearer token", m.leader.may(bearer(password[len("flw_"):]), "team/app", auth.Pull), oci.ErrUnauthorized)

		m.clock.pass(2*time.Hour - time.Second)
		m.refuses("ci", token, "expired")
		m.accepts("ci", password)
		wantErr(t, "another repository", m.leader.may(basic("ci", password), "other/app", auth.Pull), oci.ErrDenied)
		checks := m.derivedLogins(password)
		m.clock.pass(time.Second)
		for what, check := range checks {
			wantErr(t, what, check(), oci.ErrUnauthorized)
		}
	})
}

func TestRevocationEndsExchangedPasswords(t *testing.T) {
	withdrawals := listWithdrawals()
	withdrawals["exchange turned off"] = func(m *workloadMesh) { m.apply(m.trust("refs/heads/main")) }
	withdrawals["entry removed and added again"] = func(m *workloadMesh) { m.apply("trust: []"); m.apply(m.trustWithPasswords("2h")) }
	withdrawals["lifetime shortened"] = func(m *workloadMesh) { m.apply(m.trustWithPasswords("1h")) }
	for name, withdraw := range withdrawals {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newWorkloadMesh(t)
				m.apply(m.trustWithPasswords("2h"))
				password := m.mustExchange(m.job(nil))
				token := m.leader.token(t, "ci", password, pushScope)
				m.apply(m.trustWithPasswords("2h")) // an unchanged document ends nothing
				m.accepts("ci", password)
				withdraw(m)
				for _, n := range []*node{m.leader, m.follower, m.startFollower()} {
					if n.may(basic("ci", password), "team/app", auth.Push) == nil || n.may(bearer(token), "team/app", auth.Push) == nil {
						t.Error("the password or its token may still push")
					}
				}
			})
		})
	}
}

func TestPasswordLifetimeIsChecked(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		for _, lifetime := range []string{"soon", "30s", "25h", "-1h", "'0'"} {
			_, _, err := trustDocument(m.leader).Apply(t.Context(), []byte(m.trustWithPasswords(lifetime)), settings.ApplyOptions{})
			wantErr(t, lifetime, err, oci.ErrUnsupported)
		}
	})
}

// continueUpload sends a request of an upload session to n, with the query of its URL.
func continueUpload(n *node, credentials *http.Request, repo, id, query string) error {
	r := httptest.NewRequest(http.MethodPut, "/v2/"+repo+"/blobs/uploads/"+id+"?"+query, nil)
	r.Header = credentials.Header
	p, err := n.IdentifyUploader(r, repo, id)
	if err != nil {
		return err
	}
	return n.Allow(p, repo, auth.Push)
}

// beginUploadAndExpire opens the session "1" of team/app at the follower, and lets password expire. It returns
// the session's query, and the credentials that a client may send from then on.
func (m *workloadMesh) beginUploadAndExpire(password string, lifetime time.Duration) (query string, credentials map[string]*http.Request) {
	m.t.Helper()
	first := bearer(m.follower.token(m.t, "ci", password, pushScope))
	p, err := m.follower.Identify(first)
	wantErr(m.t, "the login", err, nil)
	query = m.follower.UploadQuery(m.t.Context(), p, "team/app", "1")
	m.clock.pass(lifetime + time.Hour)
	posted, err := m.leader.post(m.t, url.Values{"grant_type": {"password"}, "username": {"ci"}, "password": {password}, "scope": {pushScope}, "access_type": {"offline"}})
	if err != nil || posted.Refresh != "" || posted.ExpiresIn <= 0 {
		m.t.Fatalf("a token for the expired password: %+v, %v", posted, err)
	}
	credentials = map[string]*http.Request{
		"the password": basic("ci", password), "the first token": first,
		"a late token": bearer(m.leader.token(m.t, "ci", password, pushScope)), "a late token by POST": bearer(posted.Token),
	}
	for what, r := range credentials {
		wantErr(m.t, what, continueUpload(m.leader, r, "team/app", "1", query), nil)
	}
	return query, credentials
}

func TestUploadOutlastsTheLogin(t *testing.T) {
	for kind, lifetime := range map[string]time.Duration{"token": time.Hour, "exchanged password": 2 * time.Hour} {
		t.Run(kind, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newWorkloadMesh(t)
				m.apply(m.trustWithPasswords("2h"))
				password, otherJob := m.job(nil), m.job(idptest.Claims{"sub": "another job"})
				if kind != "token" {
					password = m.mustExchange(password)
				}
				query, credentials := m.beginUploadAndExpire(password, lifetime)
				for what, r := range credentials {
					wantErr(t, what+" at a new node", continueUpload(m.startFollower(), r, "team/app", "1", query), nil)
					wantErr(t, what+" without the ticket", continueUpload(m.leader, r, "team/app", "1", ""), oci.ErrUnauthorized)
					wantErr(t, what+" with a damaged ticket", continueUpload(m.leader, r, "team/app", "1", query+"A"), oci.ErrUnauthorized)
					wantErr(t, what+" in another session", continueUpload(m.leader, r, "team/app", "2", query), oci.ErrUnauthorized)
					wantErr(t, what+" in another repository", continueUpload(m.leader, r, "team/web", "1", query), oci.ErrUnauthorized)
					wantErr(t, what+" for a pull", m.leader.may(r, "team/app", auth.Pull), oci.ErrUnauthorized)
					_, err := m.exchange(r)
					wantErr(t, what+" for an exchange", err, oci.ErrUnauthorized)
				}
				wantErr(t, "the ticket alone", continueUpload(m.leader, httptest.NewRequest(http.MethodGet, "/", nil), "team/app", "1", query), oci.ErrUnauthorized)
				wantErr(t, "another expired token", continueUpload(m.leader, basic("ci", otherJob), "team/app", "1", query), oci.ErrUnauthorized)
				wantErr(t, "a new token", continueUpload(m.leader, basic("ci", m.job(nil)), "team/app", "1", query), nil)
				for _, scope := range []string{"", "repository:team/app:pull", "repository:other/app:push"} {
					_, err := m.leader.get(t, "ci", password, url.Values{"scope": {scope}})
					wantErr(t, "a late token for "+scope, err, oci.ErrUnauthorized)
				}

				m.clock.pass(23*time.Hour - time.Second)
				m.leader.token(t, "root", rootPassword) // rotates the signing key
				for what, r := range credentials {
					wantErr(t, what+" in the last second", continueUpload(m.follower, r, "team/app", "1", query), nil)
				}
				m.clock.pass(time.Second)
				for what, r := range credentials {
					wantErr(t, what+" after a day", continueUpload(m.follower, r, "team/app", "1", query), oci.ErrUnauthorized)
				}
			})
		})
	}
}

func TestExpiredPasswordUploadsAtANodeThatLacksItsKey(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(m.trustWithPasswords("2h"))
		job := m.job(nil)
		m.accepts("ci", job)
		behind := m.startFollower()
		behind.fallBehind()

		password := m.mustExchange(job)
		query, _ := m.beginUploadAndExpire(password, 2*time.Hour)
		wantErr(t, "the upload", continueUpload(behind, basic("ci", password), "team/app", "1", query), nil)
	})
}

func TestRevocationEndsLateUploads(t *testing.T) {
	for name, withdraw := range listWithdrawals() {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newWorkloadMesh(t)
				token := m.job(nil)
				query, credentials := m.beginUploadAndExpire(token, time.Hour)
				withdraw(m)
				if issued, err := m.leader.get(t, "ci", token, url.Values{"scope": {pushScope}}); err == nil {
					credentials["a token from after the revocation"] = bearer(issued.Token)
				}
				for what, r := range credentials {
					if continueUpload(m.follower, r, "team/app", "1", query) == nil {
						t.Errorf("%s still works", what)
					}
				}
			})
		})
	}
}

func TestTokensWithUnknownKeyLockOutNobody(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		cluster := idptest.New(t, m.clock.now)
		applyKeys := func() {
			m.apply(m.trust("refs/heads/main") + fmt.Sprintf("- {issuer: %q, keys: %q, audience: flotilla, robots: [{robot: ci, claims: {sub: subject}}]}", clusterIssuer, cluster.Keys()))
		}
		countWarnings := func() int {
			lines, _, _ := m.follower.NodeWarnings()
			return strings.Count(strings.Join(lines, "\n"), clusterIssuer)
		}
		applyKeys()
		cluster.Rotate()
		pod := cluster.Sign(idptest.Claims{"iss": clusterIssuer})
		var err error
		for range 51 {
			_, err = m.follower.Identify(basic("ci", pod))
		}
		wantErr(t, "after 50 tokens with the new key", err, oci.ErrTooManyRequests)
		m.accepts("ci", m.job(nil))
		wantErr(t, "a password", m.follower.may(basic("root", rootPassword), "team/app", auth.Pull), nil)
		if got := countWarnings(); got != 1 {
			t.Errorf("%d warnings about the key", got)
		}
		applyKeys()
		m.accepts("ci", pod)
		if got := countWarnings(); got != 0 {
			t.Errorf("%d warnings once the key is applied", got)
		}
	})
}

func TestUnnamedWorkloadPullsPublicImages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		m.apply(`{rules: [{who: ["*"], repositories: ["team/**"], allow: [pull]}], anonymous: {pull: ["public/**"]}}`)
		stranger := m.job(idptest.Claims{"repository_id": "75"})
		const public = "repository:public/app:pull"
		posted, err := m.follower.post(t, url.Values{"grant_type": {"password"}, "username": {"ci"}, "password": {stranger}, "scope": {public}})
		wantErr(t, "a token by POST", err, nil)
		for _, token := range []string{posted.Token, m.follower.token(t, "ci", stranger, public, "repository:team/app:pull")} {
			wantErr(t, "a public image", m.leader.may(bearer(token), "public/app", auth.Pull), nil)
			wantErr(t, "an image for accounts", m.leader.may(bearer(token), "team/app", auth.Pull), oci.ErrUnauthorized)
		}
		for _, scope := range []string{"", "repository:team/app:pull", public + ",push"} {
			if _, err := m.follower.get(t, "ci", stranger, url.Values{"scope": {scope}}); err == nil || !strings.Contains(err.Error(), "no trust entry") {
				t.Errorf("the scope %q: %v", scope, err)
			}
		}
		_, err = m.follower.get(t, "ci", m.job(idptest.Claims{"aud": "another"}), url.Values{"scope": {public}})
		wantErr(t, "a token for another registry", err, oci.ErrUnauthorized)
	})
}

func TestTrustWarnsOfGitHubSubjectsWithoutIDs(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newWorkloadMesh(t)
		entry := func(claims string) string {
			return fmt.Sprintf("trust: [{issuer: https://token.actions.githubusercontent.com, keys: %q, audience: %s, robots: [{robot: ci, claims: {%s}}]}]", m.ci.Keys(), workloadAudience, claims)
		}
		token := m.job(idptest.Claims{"iss": "https://token.actions.githubusercontent.com", "sub": "repo:acme@1/app@2:ref:refs/heads/main", "repository_owner_id": "1"})
		if got := m.apply(entry("sub: 'repo:acme/*'")); len(got) != 1 || !strings.Contains(got[0], "repository_owner_id") {
			t.Errorf("warnings: %q", got)
		}
		for _, claims := range []string{"sub: 'repo:acme@1/*'", "repository_owner_id: '1'"} {
			if got := m.apply(entry(claims)); got != nil {
				t.Errorf("%s: %q", claims, got)
			}
			m.accepts("ci", token)
		}
	})
}
