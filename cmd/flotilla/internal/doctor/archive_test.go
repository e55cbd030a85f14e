package doctor

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/node"
)

// readArchive returns the files of an archive, with profiles decompressed.
func readArchive(t *testing.T, name string) map[string]string {
	t.Helper()
	files := map[string]string{}
	for in := tar.NewReader(must(gzip.NewReader(bytes.NewReader(must(os.ReadFile(name)))))); ; {
		h, err := in.Next()
		if err == io.EOF {
			return files
		} else if err != nil {
			t.Fatal(err)
		}
		var content io.Reader = in
		if strings.HasSuffix(h.Name, ".pprof") {
			content = must(gzip.NewReader(in))
		}
		files[strings.TrimPrefix(h.Name, "flotilla-doctor/")] = string(must(io.ReadAll(content)))
	}
}

// listEncodings returns the forms in which a secret could appear, also in the middle of a longer text in Base64.
func listEncodings(secret string) []string {
	forms := []string{
		secret, url.QueryEscape(secret), url.PathEscape(secret), url.UserPassword("", secret).String()[1:],
		strings.Trim(string(must(json.Marshal(secret))), `"`), strings.Trim(fmt.Sprintf("%q", secret), `"`),
		hex.EncodeToString([]byte(secret)), fmt.Sprintf("%X", secret), strings.Trim(fmt.Sprint([]byte(secret)), "[]"),
	}
	for skipped := range 3 {
		whole := []byte(secret[skipped:])
		whole = whole[:len(whole)/3*3]
		forms = append(forms, base64.StdEncoding.EncodeToString(whole), base64.URLEncoding.EncodeToString(whole))
	}
	return forms
}

func TestArchiveHasNoSecrets(t *testing.T) {
	isolate(t)
	secrets := map[string]string{}
	plant := func(kind string) string {
		secrets[kind] = rand.Text()[:12] + "+&<" + rand.Text()[:12]
		return secrets[kind]
	}
	plantKey := func(kind, text string) string {
		block, _ := pem.Decode([]byte(text))
		secrets[kind], secrets[kind+" as PEM"] = string(block.Bytes[len(block.Bytes)/4:len(block.Bytes)/2]), strings.Split(text, "\n")[2]
		return text
	}
	// The upstream and the receiver refuse everything, and quote the request, as careless servers do.
	echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("WWW-Authenticate", `Basic realm="echo"`)
		w.WriteHeader(http.StatusUnauthorized)
		fmt.Fprintf(w, `{"errors":[{"code":"UNAUTHORIZED","message":"%s %s %s"}]}`, r.Header.Get("Authorization"), r.Header.Get("X-Token"), r.URL)
	}))
	defer echo.Close()
	t.Setenv("HTTPS_PROXY", "http://me:"+plant("proxy password")+"/x@127.0.0.1:"+findClosedPort(t))
	t.Setenv("CI_SECRET", plant("variable"))
	dir, provider, clientCert, serverCert := t.TempDir(), idptest.New(t, nil), issue(nil, "client", nil), issue(nil, registryName, nil)
	hookURL := must(url.Parse(echo.URL))
	hookURL.User, hookURL.Path = url.UserPassword("hook", plant("webhook password")), "/"+plant("webhook path")
	hookURL.RawQuery = url.Values{"token": {plant("webhook query")}}.Encode()
	document := writeFile(t, filepath.Join(dir, "mesh.yaml"), fmt.Sprintf(`
accounts: [{name: root, admin: true, password: %q}, {name: ann, password: ann-password}]
robots: [{name: ci, secretFrom: {env: CI_SECRET}}]
upstreams:
  - {host: hub.test, url: %q, username: acme, password: %q}
  - {host: mutual.test, offline: true, clientCert: %q, clientKey: %q}
webhooks: [{name: deploy, url: %q, secret: %q, secretHeader: X-Token}]
login: {issuer: %q, client: flotilla, secret: %q, ca: %q, who: ["*"]}
`, plant("password"), echo.URL, plant("upstream password"), encodeCertificate(clientCert), plantKey("client key", encodeKey(clientCert)),
		hookURL, plant("webhook secret"), provider.URL, plant("client secret"), provider.CA))
	secrets["password hash"] = "$2a$"
	secrets["htpasswd hash"] = "$2y$05$" + strings.Repeat("abcdefghij", 5) + "abc"
	debugLog := slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.LevelDebug}))

	n1 := startNode(t, node.Config{Name: "n1", Log: debugLog, Apply: document, Htpasswd: writeFile(t, filepath.Join(dir, "htpasswd"), "bob:"+secrets["htpasswd hash"]+"\n")})
	root := "root:" + secrets["password"]
	n1.pushImage(t, root, "app", "v1", "a layer")
	secrets["robot secret"] = must(n1.operator.AddAccount(t.Context(), admin.NewAccount{Name: "made", Kind: admin.RobotAccount})).Secret
	must(n1.operator.SigningKey(t.Context(), false))
	secrets["site token"] = must(n1.operator.AddSite(t.Context(), admin.NewSite{Name: "shop", SiteEdit: admin.SiteEdit{Allow: []string{"app"}}})).Token
	site := startNode(t, node.Config{Name: "shop", Log: debugLog, EdgeOf: n1.url, EdgeTokenFile: writeFile(t, filepath.Join(dir, "token"), secrets["site token"])})
	secrets["site credential"] = "fls_"
	for _, n := range []testNode{n1, site} {
		text := strings.TrimSpace(string(must(os.ReadFile(n.secretFile))))
		secrets["mesh secret of "+n.url], secrets["bytes of the mesh secret of "+n.url] = text, string(must(base64.StdEncoding.DecodeString(text)))
	}
	secrets["access token"], secrets["refresh token"] = n1.issueTokens(t, root)
	n1.request("GET", "/v2/?password="+url.QueryEscape(plant("query")), "root:"+plant("wrong password"), "", "")
	n1.request("GET", "/v2/", plant("password in place of the name")+":root", "", "")
	n1.request("GET", "/v2/"+secrets["robot secret"]+"/tags/list", "made:"+secrets["robot secret"], "", "")
	n1.request("GET", "/v2/hub.test/app/manifests/v1", root, "", "")
	await(t, "the webhook to fail, and the site to enrol", func() bool {
		hooks, _ := n1.operator.WebhookStatus(t.Context())
		_, sites := n1.request("GET", "/flotilla/v1/sites/shop", root, "", "")
		return len(hooks.Webhooks) == 1 && hooks.Webhooks[0].State == admin.WebhookFailing && strings.Contains(sites, `"lastContact"`)
	})
	member := node.Config{Name: "n2", Log: debugLog, Join: []string{n1.GossipAddr()}, SecretFile: n1.secretFile, NoVote: true}
	member.TLSCert, member.TLSKey = writeFile(t, filepath.Join(dir, "crt"), encodeCertificate(serverCert)), writeFile(t, filepath.Join(dir, "key"), plantKey("TLS key", encodeKey(serverCert)))
	startNode(t, member)
	member.Name = "n3"
	startNode(t, member).Stop()

	m, file := newSetup(t, n1).machine, filepath.Join(dir, "report.tar.gz")
	for _, server := range []string{n1.url, strings.Replace(n1.url, "//", "//ann:ann-password@", 1)} {
		if _, _, err := runCommand(t, m, "--server", server, "--timeout", "1m", "-o", file); err == nil || !strings.Contains(err.Error(), "as an administrator") {
			t.Errorf("%s: %v", server, err)
		}
	}
	if left := must(filepath.Glob(filepath.Join(dir, "*doctor*"))); len(left) > 0 {
		t.Errorf("a failure leaves %s", left)
	}
	asRoot := must(url.Parse(n1.url))
	asRoot.User = url.UserPassword("root", secrets["password"])
	_, warnings, _ := runCommand(t, m, "--server", asRoot.String(), "--timeout", "1m", "--cpu-profile", "0", "-o", file)
	files := readArchive(t, file)
	if !strings.Contains(warnings, "lacks all files of n3") || must(os.Stat(file)).Mode().Perm() != 0o600 {
		t.Errorf("warnings %q, mode %s", warnings, must(os.Stat(file)).Mode())
	}
	_, _, _ = runCommand(t, m, "--server", site.url, "--secret-file", site.secretFile, "--timeout", "1m", "--cpu-profile", "100ms", "-o", file)
	for name, content := range readArchive(t, file) {
		files["site/"+name] = content
	}
	for name, want := range map[string]string{
		"summary.json": `"n3"`, "doctor.json": `"findings"`, "mesh.yaml": "username: acme",
		"nodes/n1/log.txt": "a webhook is failing", "nodes/n1/settings.json": `"HTTPS_PROXY": "127.0.0.1:`, "nodes/n1/status.json": `"remedy"`,
		"nodes/n2/log.txt": "msg=serving", "nodes/n2/settings.json": `"Name": "n2"`, "nodes/n2/metrics.txt": `name="n2"`,
		"nodes/n2/goroutines.txt": "goroutine profile", "nodes/n2/heap.pprof": "inuse_space", "site/nodes/shop/cpu.pprof": "nanoseconds",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %q: %.300q; there are %s", name, want, files[name], slices.Sorted(maps.Keys(files)))
		}
	}
	for kind, secret := range secrets {
		forms := []string{secret}
		if len(secret) > 12 { // shorter ones are the prefixes of secrets that only the nodes know
			forms = listEncodings(secret)
		}
		for name, content := range files {
			if i := slices.IndexFunc(forms, func(form string) bool { return strings.Contains(content, form) }); i >= 0 {
				at := strings.Index(content, forms[i])
				t.Errorf("%s has the %s: %.300q", name, kind, content[max(at-150, 0):])
			}
		}
	}
}

func TestIncompleteArchivesAreRefused(t *testing.T) {
	for name, want := range map[string]string{"nodes/n1/log.txt": "incomplete", "../outside": "an entry named"} {
		var sent bytes.Buffer
		w := tar.NewWriter(&sent)
		_, _ = w.WriteHeader(&tar.Header{Name: name}), w.Close()
		if _, err := repackArchive(io.Discard, &sent, report{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
