package node

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

func TestSecurityPageListsAllSecrets(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join("..", "SECURITY.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "| to replace it |\n| --- | --- | --- | --- |\n")
	table, _, _ = strings.Cut(table, "\n\n")
	var want []string
	for _, k := range new(Node).listSecretKinds() {
		want = append(want, fmt.Sprintf("| `%s` | %s | %s | %s |", k.Name, k.What, k.Where, cmp.Or(k.Replace, "not needed")))
		if isSealed := k.Purpose != "" && k.List != nil; isSealed != (k.Where == sealed.Encrypted) {
			t.Errorf("%s: exactly the encrypted values in the metadata need a purpose and a list", k.Name)
		}
	}
	slices.Sort(want)
	if !slices.Equal(slices.Sorted(strings.SplitSeq(table, "\n")), want) {
		t.Errorf("the table in SECURITY.md must have these rows:\n%s", strings.Join(want, "\n"))
	}
}

// TestNothingBypassesTheSealer: Node.sealer refuses values that are not on the list, so no feature may get Node.trust
// as its cipher.
func TestNothingBypassesTheSealer(t *testing.T) {
	t.Parallel()
	bypass := regexp.MustCompile(`\.trust\.Seal\b|\.sealer\.Cipher\b|Seal\w*: +n\.trust\b|Cipher: +n\.trust\b`)
	files, _ := filepath.Glob("*.go")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if found := bypass.Find(text); err != nil || (found != nil && !strings.HasSuffix(file, "_test.go")) {
			t.Errorf("%s: %s %v", file, found, err)
		}
	}
}

// awaitOpenSecrets waits until node 0 lists exactly these items, each as ID=STATE.
func (c *cluster) awaitOpenSecrets(want ...string) {
	c.t.Helper()
	c.await(fmt.Sprint("the open secrets ", want), func() error {
		status, err := c.nodes[0].secrets.Status(c.t.Context())
		var got []string
		for _, item := range status.Open {
			got = append(got, item.ID+"="+item.State)
		}
		if err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("open: %s", got)
		}
		return err
	})
}

// restartWithSecrets restarts a mesh of one, and waits as SECURITY.md says.
func (c *cluster) restartWithSecrets(lines ...string) {
	c.t.Helper()
	c.nodes[0].Stop()
	if err := os.WriteFile(filepath.Join(c.dir, "n0", "mesh.secret"), []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		c.t.Fatal(err)
	}
	c.restart(0)
	c.await("writes", func() error { return c.nodes[0].Writable(c.t.Context()) })
}

func (c *cluster) readSecretLine() string {
	line, err := os.ReadFile(filepath.Join(c.dir, "n0", "mesh.secret"))
	if err != nil {
		c.t.Fatal(err)
	}
	return string(line)
}

func TestEveryStoredSecretSurvivesAWrongSecretAndARotation(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.PublicURL = "https://registry.example" })
		certFile, keyFile := writePair(t, t.TempDir(), 1)
		cert, _ := os.ReadFile(certFile)
		key, _ := os.ReadFile(keyFile)
		c.operate(0, http.StatusOK, http.MethodPost, "bundles/key")
		c.operate(0, http.StatusOK, http.MethodPut, "policy", fmt.Appendf(nil, `{
		"upstreams": [{"host": "a.example:5000", "offline": true, "username": "ann", "password": "p", "clientCert": %q, "clientKey": %q}],
		"webhooks": [{"name": "ci", "url": "http://127.0.0.1:1/path", "secret": "s"}],
		"login": {"issuer": "https://127.0.0.1:1", "client": "flotilla", "who": ["*"], "secret": "s"}}`, cert, key)...)
		before, after := c.readSecretLine(), secretLine(2, 32)

		c.restartWithSecrets(after)
		c.awaitOpenSecrets("upstream-password/a.example:5000=unreadable", "upstream-key/a.example:5000=unreadable", "bundle-key=unreadable",
			"webhook-url/ci=unreadable", "webhook-secret/ci=unreadable", "login-secret=unreadable")
		c.noted(0, "bundle-key, webhook-url (1)", true)
		c.restartWithSecrets(after, before)
		c.noted(0, "two secrets are accepted: mesh-secret (at n0)", true)
		c.restartWithSecrets(after)
		c.awaitOpenSecrets()
	})
}

func TestSiteKeepsItsCredentialUntilItHasANewOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"**","tag":"stable"}`)
		shop := h.newShop(1)
		h.deliver()
		tryCredential := func() func(status int) {
			stored, err := edge.SecretKinds()[0].List(api.Settings(shop.nodes[0].catalog))
			if err != nil {
				t.Fatal(err)
			}
			secret, _, _ := shop.nodes[0].sealer.Unseal(stored[0].Purpose, stored[0].Value)
			r := http.Request{Header: http.Header{}}
			r.SetBasicAuth(sitelist.Credentials("shop-1", secret))
			return func(status int) {
				t.Helper()
				h.do(0, status, http.MethodGet, "/v2/pos/till/manifests/stable", nil, "Authorization", r.Header.Get("Authorization"))
			}
		}
		replaceToken := func() { h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","replace":true}`) }
		first, second, stolen := shop.readSecretLine(), secretLine(2, 32), tryCredential()

		shop.restartWithSecrets(second)
		shop.awaitOpenSecrets("centre-password/*=unreadable", "site-credential=unreadable")
		shop.await("the reason", func() error {
			if body := shop.operate(0, http.StatusOK, http.MethodGet, "edge/status").body; !strings.Contains(string(body), "encrypted with another secret") {
				return fmt.Errorf("%s", body)
			}
			return nil
		})
		shop.restartWithSecrets(first)
		h.deliver()

		shop.operate(0, http.StatusOK, http.MethodPost, "secrets/theft")
		shop.restartWithSecrets(second, first)
		shop.restartWithSecrets(second)
		shop.awaitOpenSecrets("centre-password/*=stolen", "site-credential=stolen")
		stolen(http.StatusOK)
		replaceToken()
		shop.awaitOpenSecrets()
		stolen(http.StatusUnauthorized)

		shop.restartWithSecrets(secretLine(3, 32)) // the second is permanently lost
		replaceToken()
		h.deliver()
		tryCredential()(http.StatusOK)
	})
}

func TestAStolenTLSKeyIsOpenUntilItIsReloaded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		c := newCluster(t, 1, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey = writePairUntil(t, dir, 1, time.Now().Add(time.Hour)) })
		n := c.nodes[0]
		if _, err := n.secrets.DeclareTheft(t.Context(), "ann"); err != nil {
			t.Fatal(err)
		}
		c.awaitOpenSecrets("mesh-secret/n0=stolen", "tls-key/n0=stolen", "tls-certificate=stolen")
		writePair(t, dir, 2)
		n.Reload()
		if n.publicCertificate().SerialNumber.Int64() != 2 {
			t.Error("Reload has not read the certificate")
		}
		c.awaitOpenSecrets("mesh-secret/n0=stolen", "tls-certificate=stolen")
		if warnings, _ := json.Marshal(n.Status(t.Context()).Warnings); !strings.Contains(string(warnings), "secrets-stolen") {
			t.Errorf("warnings: %s", warnings)
		}
	})
}
