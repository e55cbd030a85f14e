package doctor

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node"
)

const registryName = "registry.test"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	if err := cmp.Or(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
	return name
}

// isolate hides the logins and settings of whoever runs the tests.
func isolate(t *testing.T) {
	if testing.Short() {
		t.Skip("starts nodes")
	}
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "FLOTILLA_DATA"} {
		t.Setenv(name, t.TempDir())
	}
	for _, name := range []string{"FLOTILLA_SERVER", "FLOTILLA_SECRET_FILE", "FLOTILLA_CA"} {
		t.Setenv(name, "")
		_ = os.Unsetenv(name)
	}
}

type testNode struct {
	*node.Node
	url, data, secretFile string
	operator              *client.Client
}

func startNode(t *testing.T, cfg node.Config) testNode {
	t.Helper()
	cfg.Data, cfg.Weight, cfg.Quick, cfg.Drain = t.TempDir(), 1, true, time.Second
	cfg.Listen, cfg.PeerListen, cfg.GossipListen = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	cfg.Advertise, cfg.SecretFile = "127.0.0.1", cmp.Or(cfg.SecretFile, filepath.Join(cfg.Data, "mesh.secret"))
	n := must(node.Start(t.Context(), cfg))
	t.Cleanup(n.Stop)
	if err := n.AwaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	token := func() (string, error) { return node.OperatorToken(cfg.SecretFile, time.Now()) }
	return testNode{n, "http://" + n.Addr(), cfg.Data, cfg.SecretFile, client.New(client.Config{Server: "http://" + n.Addr(), Token: token})}
}

// request returns the status and the body of a response. account is NAME:PASSWORD, or "".
func (n testNode) request(method, path, account, mediaType, body string) (int, string) {
	req := must(http.NewRequest(method, n.url+path, strings.NewReader(body)))
	req.Header.Set("Content-Type", mediaType)
	if name, password, ok := strings.Cut(account, ":"); ok {
		req.SetBasicAuth(name, password)
	}
	resp := must(http.DefaultClient.Do(req))
	defer resp.Body.Close()
	return resp.StatusCode, string(must(io.ReadAll(resp.Body)))
}

// issueTokens returns an access token and a refresh token.
func (n testNode) issueTokens(t *testing.T, account string) (access, refresh string) {
	t.Helper()
	name, password, _ := strings.Cut(account, ":")
	form := url.Values{"grant_type": {"password"}, "access_type": {"offline"}, "client_id": {"docker"}, "username": {name}, "password": {password}}
	_, body := n.request("POST", "/token", "", "application/x-www-form-urlencoded", form.Encode())
	var answer struct {
		Access  string `json:"access_token"`
		Refresh string `json:"refresh_token"`
	}
	if json.Unmarshal([]byte(body), &answer) != nil || answer.Access == "" || answer.Refresh == "" {
		t.Fatalf("no tokens in %s", body)
	}
	return answer.Access, answer.Refresh
}

func describe(mediaType, content string) string {
	return fmt.Sprintf(`"mediaType":%q,"digest":%q,"size":%d`, mediaType, digest.FromString(content), len(content))
}

// pushImage pushes an image for linux/amd64 with one layer, and returns its manifest.
func (n testNode) pushImage(t *testing.T, account, repo, tag, layer string) string {
	t.Helper()
	const config = `{"os":"linux","architecture":"amd64"}`
	for _, blob := range []string{config, layer} {
		n.request("POST", "/v2/"+repo+"/blobs/uploads/?digest="+digest.FromString(blob).String(), account, "", blob)
	}
	manifest := fmt.Sprintf(`{"schemaVersion":2,"config":{%s},"layers":[{%s}]}`,
		describe("application/vnd.oci.image.config.v1+json", config), describe("application/vnd.oci.image.layer.v1.tar", layer))
	if status, body := n.request("PUT", "/v2/"+repo+"/manifests/"+tag, account, oci.TypeImage, manifest); status != http.StatusCreated {
		t.Fatal(status, body)
	}
	return manifest
}

// issue returns a certificate with its key. Without an issuer it is a root, and without a name an authority.
func issue(issuer *tls.Certificate, name string, edit func(*x509.Certificate)) *tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: cmp.Or(name, "authority "+rand.Text())}, IsCA: name == "", BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-48 * time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if name != "" {
		c.DNSNames = []string{name}
	}
	if edit != nil {
		edit(c)
	}
	issuer = cmp.Or(issuer, &tls.Certificate{Leaf: c, PrivateKey: key})
	der := must(x509.CreateCertificate(rand.Reader, c, issuer.Leaf, &key.PublicKey, issuer.PrivateKey))
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}
}

func encodeCertificate(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}))
}

func encodeKey(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}))
}

// setup is a client's machine, and a proxy with TLS in front of a node. It works until a test breaks a part of it.
type setup struct {
	t       *testing.T
	machine machine
	root    *tls.Certificate // the authority that docker trusts for the proxy
	server  *httptest.Server // not started yet
	cert    *tls.Certificate // nil for plain HTTP
	proxy   *httputil.ReverseProxy
	host    string
	image   string
	flags   []string
}

func newSetup(t *testing.T, n testNode) *setup {
	s := &setup{t: t, root: issue(nil, "", nil), image: "team/app:v1", flags: []string{"--platform", "linux/amd64", "--timeout", "1m"}}
	s.cert = issue(s.root, registryName, nil)
	s.proxy = &httputil.ReverseProxy{ErrorLog: log.New(io.Discard, "", 0), Transport: &http.Transport{DisableKeepAlives: true}, Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(must(url.Parse(n.url)))
		r.SetXForwarded()
		r.Out.Host = r.In.Host
	}}
	s.server = httptest.NewUnstartedServer(s.proxy)
	s.server.Config.ErrorLog, s.server.TLS = s.proxy.ErrorLog, &tls.Config{}
	s.host = strings.Replace(s.server.Listener.Addr().String(), "127.0.0.1", registryName, 1)
	dir := t.TempDir()
	s.machine = machine{
		lookupHost: func(_ context.Context, host string) ([]string, error) {
			if host != registryName {
				return nil, &net.DNSError{Name: host, Err: "no such host", IsNotFound: true}
			}
			return []string{"127.0.0.1"}, nil
		},
		chooseProxy: func(*http.Request) (*url.URL, error) { return nil, nil },
		now:         time.Now, certDirs: []string{dir}, loginFiles: []loginFile{{"docker", filepath.Join(dir, "config.json")}},
	}
	writeFile(t, filepath.Join(dir, s.host, "ca.crt"), encodeCertificate(s.root))
	return s
}

func (s *setup) saveLogin(host, account string) {
	s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"auth":%q}}}`, host, base64.StdEncoding.EncodeToString([]byte(account))))
}

func (s *setup) saveDockerConfig(text string) { writeFile(s.t, s.machine.loginFiles[0].path, text) }

// intercept lets f see each request first. If f returns true, it has answered.
func (s *setup) intercept(f func(http.ResponseWriter, *http.Request) bool) {
	s.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !f(w, r) {
			s.proxy.ServeHTTP(w, r)
		}
	})
}

func (s *setup) dropRequestHeader(name string) {
	s.intercept(func(_ http.ResponseWriter, r *http.Request) bool { r.Header.Del(name); return false })
}

func (s *setup) dropQueries(isAffected func(*http.Request) bool) {
	s.intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if isAffected(r) {
			r.URL.RawQuery = ""
		}
		return false
	})
}

// cacheManifests makes the proxy repeat the first response for each manifest, without a header that says so.
func (s *setup) cacheManifests() {
	var cache sync.Map
	s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.Contains(r.URL.Path, "/manifests/") {
			return false
		}
		entry, isCached := cache.LoadOrStore(r.URL.Path, httptest.NewRecorder())
		stored := entry.(*httptest.ResponseRecorder)
		if !isCached {
			s.proxy.ServeHTTP(stored, r)
		}
		maps.Copy(w.Header(), stored.Header())
		w.WriteHeader(stored.Code)
		_, _ = w.Write(stored.Body.Bytes())
		return true
	})
}

// replaceResponseHeader changes a header where the node has sent it. An empty value removes it.
func (s *setup) replaceResponseHeader(name, value string) {
	s.proxy.ModifyResponse = func(r *http.Response) error {
		if value == "" {
			r.Header.Del(name)
		} else if r.Header.Get(name) != "" {
			r.Header.Set(name, value)
		}
		return nil
	}
}

// addAddress gives the name a second proxy, at 127.0.0.2. Without cert, that speaks plain HTTP.
func (s *setup) addAddress(cert *tls.Certificate) {
	_, port, _ := net.SplitHostPort(s.host)
	listener, err := net.Listen("tcp", "127.0.0.2:"+port)
	if err != nil {
		s.t.Skipf("this system has no second loopback address: %v", err)
	}
	second := &setup{t: s.t, cert: cert, server: &httptest.Server{Listener: listener, TLS: &tls.Config{}, Config: &http.Server{Handler: s.proxy, ErrorLog: s.proxy.ErrorLog}}}
	second.start()
	s.machine.lookupHost = func(context.Context, string) ([]string, error) { return []string{"127.0.0.1", "127.0.0.2"}, nil }
}

func (s *setup) start() {
	if s.cert == nil {
		s.server.Start()
	} else {
		s.server.TLS.Certificates = []tls.Certificate{*s.cert}
		s.server.StartTLS()
	}
	s.t.Cleanup(s.server.Close)
}

// runCommand returns standard output and standard error.
func runCommand(t *testing.T, m machine, args ...string) (stdout, stderr string, err error) {
	var out, errOut strings.Builder
	c := newCommand("v0.0.0-test", m)
	c.SetArgs(args)
	c.SetOut(&out)
	c.SetErr(&errOut)
	c.SilenceErrors, c.SilenceUsage = true, true
	err = c.ExecuteContext(t.Context())
	return out.String(), errOut.String(), err
}

func runForReport(t *testing.T, m machine, args ...string) (r report, text string, err error) {
	t.Helper()
	text, _, err = runCommand(t, m, append(args, "--json")...)
	if json.Unmarshal([]byte(text), &r) != nil {
		t.Fatalf("%q prints %q: %v", args, text, err)
	}
	return r, text, err
}

func await(t *testing.T, what string, isDone func() bool) {
	t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); !isDone(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}
