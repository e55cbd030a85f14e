package auth_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TestAccountsInZoneThatIsCutOff covers the logins that need no other server. Single sign-on, workloads, the token
// server and teams have such a test in their own files.
func TestAccountsInZoneThatIsCutOff(t *testing.T) {
	const repo, scope = "shared/x", "repository:shared/x:pull"
	mesh := withFile(t, line(t, "joe", "joe's password", 4))
	furnish(t, mesh.node)
	mesh.mustApplyWithTeams(t, "robots: [{name: ci, secret: "+teamRobotSecret+"}]")
	refreshToken, session := mesh.offline(t, "ann", annPassword, scope).Refresh, mesh.beginSession(t, "ann", annPassword)

	mesh.fail(oci.ErrUnavailable)
	n := newNode(t, mesh.agreed, mesh.clock, func(cfg *auth.Config) { cfg.Htpasswd, cfg.Certificates = mesh.path, true })
	wantErr(t, "a read after a restart", n.Prove(t.Context(), false), nil)
	n.wantSession(t, session, true)
	n.clock.pass(48 * time.Hour) // the signing key is due for rotation
	n.wantSession(t, session, false)

	certified := httptest.NewRequest(http.MethodGet, "/v2/", nil)
	certified.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: "till"}, NotAfter: n.clock.now().Add(time.Hour)}}}}
	refreshed, err := n.post(t, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {refreshToken}, "scope": {scope}})
	wantErr(t, "the refresh", err, nil)
	logins := map[string]*http.Request{"a client certificate": certified, "a refreshed token": bearer(refreshed.Token)}
	for name, password := range map[string]string{"ann": annPassword, "ci": teamRobotSecret, "joe": "joe's password"} {
		logins[name+"'s password"] = basic(name, password)
		logins[name+"'s token"] = bearer(n.token(t, name, password, scope))
		n.wantSession(t, n.beginSession(t, name, password), true)
		wantErr(t, name+"'s wrong password", n.may(basic(name, bobPassword), repo, auth.Pull), oci.ErrUnauthorized)
	}
	for name, r := range logins {
		wantErr(t, name, n.may(r, repo, auth.Pull), nil)
		if n.may(r, "private/x", auth.Pull) == nil {
			t.Errorf("%s pulls what no rule allows", name)
		}
	}
	wantErr(t, "an anonymous token", n.may(bearer(n.token(t, "", "", "repository:public/x:pull")), "public/x", auth.Pull), nil)
	_, err = n.SetPassword(t.Context(), "test", "ann", "another password")
	wantErr(t, "a new password", err, oci.ErrUnavailable)
}

func TestOnlyReadsUseStoredSettingsBeforeTheFirstSync(t *testing.T) {
	for name, row := range map[string]struct {
		meshID   string
		isChange bool
		syncErr  error
		want     *oci.Error
	}{
		"a read after a restart":        {meshID, false, oci.ErrUnavailable, nil},
		"a change after a restart":      {meshID, true, oci.ErrUnavailable, oci.ErrUnavailable},
		"a change with a full disk":     {meshID, true, oci.ErrDiskFull, oci.ErrDiskFull},
		"a read at a node that joins":   {"", false, oci.ErrUnavailable, oci.ErrUnavailable},
		"a change at a node that joins": {"", true, oci.ErrUnavailable, oci.ErrUnavailable},
	} {
		n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Mesh = func() string { return row.meshID } })
		n.fail(row.syncErr)

		wantErr(t, name, n.Prove(t.Context(), row.isChange), row.want)
		wantErr(t, name+", within the retry delay", n.Prove(t.Context(), row.isChange), row.want)

		n.fail(nil)
		wantErr(t, name+", once the mesh answers", n.Prove(t.Context(), row.isChange), nil)
	}
}

func TestSiteAtZoneThatIsCutOff(t *testing.T) {
	secret := sitelist.NewSecret()
	n := newNode(t, house(t).agreed, morning(), func(cfg *auth.Config) {
		cfg.LookupSite = func(name string) (auth.Site, bool, error) {
			return auth.Site{SecretHash: sitelist.HashSecret(secret), Allow: []oci.Pattern{mustSucceed(oci.ParsePattern("team-a/**"))}}, name == "shop", nil
		}
	})
	n.fail(oci.ErrUnavailable)
	wantErr(t, "a known site", n.may(basic(sitelist.Credentials("shop", secret)), "team-a/app", auth.Pull), nil)
	wantErr(t, "a site that may be new", n.may(basic(sitelist.Credentials("ship", secret)), "team-a/app", auth.Pull), oci.ErrUnavailable)
}

func TestRevocationReachesZoneThatWasCutOff(t *testing.T) {
	const repo, scope = "shared/x", "repository:shared/x:pull"
	mesh := house(t)
	logins := map[string]*http.Request{"a removed account": basic("ann", annPassword), "a revoked token": bearer(mesh.token(t, "bob", bobPassword, scope))}
	n := newNode(t, mesh.agreed, mesh.clock, nil)
	n.fallBehind()
	_, err := mesh.RemoveAccount(t.Context(), "test", "ann", false)
	wantErr(t, "the removal", err, nil)
	_, err = mesh.ReplaceKeys(t.Context(), "test")
	wantErr(t, "new keys", err, nil)
	newToken := bearer(mesh.token(t, "bob", bobPassword, scope))

	n.fail(oci.ErrUnavailable)
	for name, r := range logins {
		wantErr(t, name+" while cut off", n.may(r, repo, auth.Pull), nil)
	}
	wantErr(t, "a token of the new key while cut off", n.may(newToken, repo, auth.Pull), oci.ErrUnavailable)

	n.fail(nil)
	wantErr(t, "a token of the new key", n.may(newToken, repo, auth.Pull), nil)
	for name, r := range logins {
		wantErr(t, name, n.may(r, repo, auth.Pull), oci.ErrUnauthorized)
	}
}
