package doctor

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	rootAccount = "root:root-password"
	annAccount  = "ann:ann-password"
)

// startRegistry starts a node where ann may pull team/app:v1, and returns how many requests its upstream has had.
func startRegistry(t *testing.T) (testNode, *atomic.Int64) {
	n, fetches := startNode(t, node.Config{Name: "n1"}), new(atomic.Int64)
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { fetches.Add(1) }))
	t.Cleanup(upstream.Close)
	must(n.operator.ApplyPolicy(t.Context(), fmt.Appendf(nil, `
accounts: [{name: root, admin: true, password: root-password}, {name: ann, password: ann-password}]
rules: [{who: [ann], repositories: ["team/**", "hub.test/**"], allow: [pull]}]
limits: {wrongPasswords: 1000}
upstreams: [{host: hub.test, url: %q, prefix: wrong, expectLogin: true}]`, upstream.URL), false))
	n.pushImage(t, rootAccount, "team/app", "v1", "a layer")
	return n, fetches
}

func answerWithPage(w http.ResponseWriter, _ *http.Request) bool {
	_, _ = io.WriteString(w, "<html>Welcome to the hotel</html>")
	return true
}

func TestBrokenSetups(t *testing.T) {
	isolate(t)
	n, fetches := startRegistry(t)
	blocked := n.pushImage(t, rootAccount, "team/app", "blocked", "a bad layer")
	must(n.operator.AddBlock(t.Context(), admin.NewBlock{Repository: "team/app", Digest: digest.FromString(blocked), Reason: "it mines coins"}))
	index := fmt.Sprintf(`{"schemaVersion":2,"manifests":[{%s,"platform":{"os":"linux","architecture":"amd64"}}]}`, describe(oci.TypeImage, n.pushImage(t, rootAccount, "team/app", "v1", "a layer")))
	n.request("PUT", "/v2/team/app/manifests/index", rootAccount, oci.TypeIndex, index)
	useProxy := func(s *setup, address string) {
		s.machine.chooseProxy = http.ProxyURL(&url.URL{Scheme: "http", Host: address, User: url.UserPassword("me", "proxy-password")})
	}
	sendChain := func(s *setup, isComplete bool) {
		intermediate := issue(s.root, "", nil)
		s.cert = issue(intermediate, registryName, func(c *x509.Certificate) { c.IssuingCertificateURL = []string{"http://ca.test/issuer"} })
		if isComplete {
			s.cert.Certificate = append(s.cert.Certificate, intermediate.Leaf.Raw)
		}
	}
	upstreamURL := must(n.operator.Upstreams(t.Context())).Upstreams[0].URL
	fetchesBefore := fetches.Load()
	for _, row := range []struct {
		name string
		want string // "RESULT CHECK CAUSE" of all findings that are not ok
		text string // a part of the output
		edit func(*setup)
	}{
		{"nothing is broken", "", "the login of docker as ann works", func(*setup) {}},
		{"nothing is broken, over HTTP/2", "", "HTTP/2", func(s *setup) { s.server.EnableHTTP2 = true }},
		{"nothing is broken, with an intermediate", "", "issued by", func(s *setup) { sendChain(s, true) }},
		{"nothing is broken, with an index", "", "all its parts", func(s *setup) { s.image = "team/app:index" }},

		{"a misspelt name", "fault name name-unknown", "registy.test", func(s *setup) { s.host = "registy.test" }},
		{"a silent name server", "fault name dns-failure", "resolv.conf", func(s *setup) {
			s.flags = append(s.flags, "--timeout", "10ms")
			s.machine.lookupHost = func(ctx context.Context, _ string) ([]string, error) { <-ctx.Done(); return nil, ctx.Err() }
		}},
		{"a second address that is in order", "", "at all 2 addresses", func(s *setup) { s.addAddress(s.cert) }},
		{"a second address with another certificate", "fault addresses certificate-name", "at 127.0.0.2:", func(s *setup) { s.addAddress(issue(s.root, "other.test", nil)) }},
		{"a second address without TLS", "fault addresses plain-http", "at 127.0.0.2:", func(s *setup) { s.addAddress(nil) }},
		{"a closed port", "fault connection connection-refused", "nothing listens", func(s *setup) { s.host = registryName + ":" + findClosedPort(s.t) }},
		{"the hint at port 80", "fault connection connection-refused", "add :80", func(s *setup) { s.host = registryName + ":" + findClosedPort(s.t) }},
		{"a dead forward proxy", "fault connection forward-proxy", "NO_PROXY", func(s *setup) { useProxy(s, "127.0.0.1:"+findClosedPort(s.t)) }},
		{"a forward proxy that refuses", "fault protocol forward-proxy", "407", func(s *setup) {
			proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusProxyAuthRequired) }))
			s.t.Cleanup(proxy.Close)
			useProxy(s, proxy.Listener.Addr().String())
		}},
		{"no TLS", "fault protocol plain-http", "insecure registry", func(s *setup) { s.cert = nil }},
		{"no TLS, on purpose", "", "plain HTTP", func(s *setup) { s.cert, s.flags = nil, append(s.flags, "--plaintext") }},
		{"http:// for a port with TLS", "fault protocol needs-https", "https://", func(s *setup) { s.flags = append(s.flags, "--server", "http://"+s.host) }},
		{"a required client certificate", "fault protocol client-certificate", "client.cert", func(s *setup) { s.server.TLS.ClientAuth = tls.RequireAnyClientCert }},

		{"an unknown authority", "fault certificate certificate-authority", "certs.d", func(s *setup) { s.machine.certDirs = nil }},
		{"an authority that only --ca has", "warning certificate certificate-authority", "only --ca", func(s *setup) {
			s.flags, s.machine.certDirs = append(s.flags, "--ca", filepath.Join(s.machine.certDirs[0], s.host, "ca.crt")), nil
		}},
		{"a certificate for another name", "fault certificate certificate-name", "other.test", func(s *setup) { s.cert = issue(s.root, "other.test", nil) }},
		{"a certificate with only a common name", "fault certificate certificate-name", "common name", func(s *setup) {
			s.cert = issue(s.root, registryName, func(c *x509.Certificate) { c.DNSNames = nil })
		}},
		{"an expired certificate", "fault certificate certificate-expired", "renew", func(s *setup) {
			s.cert = issue(s.root, registryName, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Hour) })
		}},
		{"an intermediate that expires soon", "warning certificate certificate-expiring", "depends on the CA certificate", func(s *setup) {
			intermediate := issue(s.root, "", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(time.Hour) })
			s.cert = issue(intermediate, registryName, nil)
			s.cert.Certificate = append(s.cert.Certificate, intermediate.Leaf.Raw)
		}},
		{"an expired root", "fault certificate certificate-expired", "CN=authority", func(s *setup) {
			root := issue(nil, "", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Hour) })
			writeFile(s.t, filepath.Join(s.machine.certDirs[0], s.host, "ca.crt"), encodeCertificate(root))
			s.cert = issue(root, registryName, nil)
		}},
		{"an expired extra in the chain", "warning certificate certificate-chain", "extra certificate", func(s *setup) {
			extra := issue(nil, "", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Hour) })
			s.cert.Certificate = append(s.cert.Certificate, extra.Leaf.Raw)
		}},
		{"a missing intermediate", "fault certificate certificate-chain", "full chain", func(s *setup) { sendChain(s, false) }},
		{"a clock in 1970", "fault certificate clock, warning clock clock", "NTP", func(s *setup) { s.machine.now = func() time.Time { return time.Unix(0, 0) } }},

		{"a captive portal", "fault registry not-a-registry", "captive portal", func(s *setup) { s.intercept(answerWithPage) }},
		{"a redirect to a login page", "fault registry not-a-registry", "https://sso.test/login", func(s *setup) {
			s.server.Config.Handler = http.RedirectHandler("https://sso.test/login?session=ann-password", http.StatusFound)
		}},
		{"a proxy without nodes", "fault registry bad-gateway", "502", func(s *setup) {
			s.intercept(func(w http.ResponseWriter, _ *http.Request) bool { w.WriteHeader(http.StatusBadGateway); return true })
		}},

		{"no login", "warning login login-missing, fault image login-missing, unknown mesh ", "docker login", func(s *setup) { s.saveDockerConfig("{}") }},
		{"a login for another port", "warning login login-other-host, warning login login-missing, fault image login-missing, unknown mesh ", "exactly", func(s *setup) {
			s.saveLogin(registryName, annAccount)
		}},
		{"an old password", "fault login login-refused, unknown image , unknown mesh ", "wrong name or password", func(s *setup) { s.saveLogin(s.host, "ann:an old password") }},
		{"a password from echo", "fault login login-refused, unknown image , unknown mesh ", "ends in a newline", func(s *setup) {
			s.saveLogin(s.host, annAccount+"\n")
		}},
		{"a login in separate fields", "", "the login of docker as ann works", func(s *setup) {
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"username":"ann","password":"ann-password"}}}`, s.host))
		}},
		{"separate fields beside auth", "fault login login-refused, unknown image , unknown mesh ", "as old", func(s *setup) {
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"auth":"b2xkOm9sZA==","username":"ann","password":"ann-password"}}}`, s.host))
		}},
		{"separate fields for podman", "warning login login-file, warning login login-missing, fault image login-missing, unknown mesh ", "podman ignores", func(s *setup) {
			s.machine.loginFiles[0].program = "podman"
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"username":"ann","password":"ann-password"}}}`, s.host))
		}},
		{"a saved access token", "", "the login of docker works", func(s *setup) {
			_, body := n.request("GET", "/token?scope=repository:team/app:pull", annAccount, "", "")
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:%s}}`, s.host, strings.Replace(body, `"token"`, `"registrytoken"`, 1)))
		}},
		{"an access token for something else", "fault image image-denied", "may not pull", func(s *setup) {
			token, _ := n.issueTokens(s.t, annAccount)
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"registrytoken":%q}}}`, s.host, token))
		}},
		{"an invalid access token", "fault login login-refused, unknown image , unknown mesh ", "docker login", func(s *setup) {
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{%q:{"registrytoken":"expired"}}}`, s.host))
		}},
		{"a refresh token", "", "the login of docker works", func(s *setup) {
			_, token := n.issueTokens(s.t, annAccount)
			s.saveDockerConfig(fmt.Sprintf(`{"auths":{"https://%s/v2/":{"identitytoken":%q}}}`, s.host, token))
		}},
		{"an uninstalled credential helper", "fault login credential-helper, warning login login-missing, unknown image , unknown mesh ", "credsStore", func(s *setup) {
			s.saveDockerConfig(`{"credsStore":"flotilla-test-absent"}`)
		}},
		{"a realm without TLS", "fault login realm, unknown image , unknown mesh ", "--public-url", func(s *setup) {
			s.replaceResponseHeader("Www-Authenticate", `Bearer realm="http://`+s.host+`/token"`)
		}},
		{"a realm with an internal name", "fault login realm, unknown image , unknown mesh ", "backend.test", func(s *setup) {
			s.replaceResponseHeader("Www-Authenticate", `Bearer realm="https://backend.test/token"`)
		}},
		{"a realm without its domain", "fault login realm, unknown image , unknown mesh ", "https://api./v2/token", func(s *setup) {
			s.replaceResponseHeader("Www-Authenticate", `Bearer realm="https://api./v2/token"`)
		}},
		{"a realm at the node's loopback", "fault login realm, unknown image , unknown mesh ", "--public-url", func(s *setup) {
			s.replaceResponseHeader("Www-Authenticate", `Bearer realm="https://127.0.0.1:`+findClosedPort(s.t)+`/v2/token"`)
		}},
		{"a realm that is no URL", "fault login header-removed, unknown image , unknown mesh ", "registry.test:%!s", func(s *setup) {
			s.replaceResponseHeader("Www-Authenticate", `Bearer realm="https://registry.test:%!s(<nil>)/v2/token"`)
		}},
		{"a proxy that keeps the logins", "fault login realm, unknown image , unknown mesh ", "pass on that path", func(s *setup) {
			s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
				return r.URL.Path == "/v2/token" && answerWithPage(w, r)
			})
		}},
		{"a proxy that passes only /v2/", "unknown image , unknown mesh ", "as ann works", func(s *setup) {
			s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
				return !strings.HasPrefix(r.URL.Path, "/v2/") && answerWithPage(w, r)
			})
		}},

		{"a limit on bodies", "fault proxy body-limit", "client_max_body_size", func(s *setup) {
			s.intercept(func(w http.ResponseWriter, r *http.Request) bool {
				if r.ContentLength > 100<<20 {
					w.WriteHeader(http.StatusRequestEntityTooLarge)
				}
				return r.ContentLength > 100<<20
			})
		}},
		{"a proxy that drops Authorization", "fault login header-removed, unknown image , unknown mesh ", "Authorization", func(s *setup) { s.dropRequestHeader("Authorization") }},
		{"a proxy that drops the challenge", "fault login header-removed, unknown image , unknown mesh ", "WWW-Authenticate", func(s *setup) { s.replaceResponseHeader("Www-Authenticate", "") }},
		{"a proxy that drops the digest", "fault proxy header-removed", "Docker-Content-Digest", func(s *setup) { s.replaceResponseHeader("Docker-Content-Digest", "") }},
		{"a proxy that drops Range", "warning proxy range-ignored", "Range", func(s *setup) { s.dropRequestHeader("Range") }},
		{"a proxy that drops queries", "fault proxy query-removed, unknown image ", "a proxy drops query strings", func(s *setup) {
			s.dropQueries(func(*http.Request) bool { return true })
		}},
		{"a proxy that drops the query of a login", "fault image query-removed", "a proxy seems", func(s *setup) {
			s.dropQueries(func(r *http.Request) bool { return r.URL.Query().Has("service") })
		}},
		{"a proxy that caches manifests", "warning proxy proxy-caches, unknown image ", "an older image", (*setup).cacheManifests},
		{"a Location without TLS", "fault proxy location", "X-Forwarded-Proto", func(s *setup) {
			s.replaceResponseHeader("Location", "http://"+s.host+"/v2/")
		}},
		{"a proxy that rewrites Location", "fault proxy location", "http://backend.test:5000", func(s *setup) { s.replaceResponseHeader("Location", "http://backend.test:5000/v2/") }},

		{"an unknown tag", "fault image image-unknown", "flotilla tags team/app", func(s *setup) { s.image = "team/app:v2" }},
		{"another team's image", "fault image image-denied", "ann may not pull", func(s *setup) { s.image = "other/app" }},
		{"a blocked image", "fault image image-blocked", "it mines coins", func(s *setup) { s.image = "team/app:blocked" }},
		{"an index for another platform", "fault image platform-missing", "only for linux/amd64", func(s *setup) {
			s.image, s.flags = "team/app:index", append(s.flags, "--platform", "linux/arm64")
		}},
		{"an image for another platform", "fault image platform-missing", "only for linux/amd64", func(s *setup) { s.flags = append(s.flags, "--platform", "linux/arm64") }},
		{"an upstream with a wrong prefix", "unknown image ", upstreamURL + " would be asked for wrong/app:latest", func(s *setup) {
			s.saveLogin(s.host, rootAccount)
			s.image = "hub.test/app"
		}},
		{"a mirrored image without a copy", "unknown image ", "upstream", func(s *setup) { s.image = "hub.test/app" }},
	} {
		t.Run(row.name, func(t *testing.T) {
			s := newSetup(t, n)
			s.saveLogin(s.host, annAccount)
			row.edit(s)
			s.start()
			r, text, err := runForReport(t, s.machine, append(s.flags, s.host+"/"+s.image)...)
			if got := summarize(t, r); got != row.want || !strings.Contains(text, row.text) || (err != nil) != strings.Contains(got, "fault") {
				t.Errorf("found %q, want %q and %q; error %v\n%s", got, row.want, row.text, err, text)
			}
			if strings.Contains(text, "ann-password") || strings.Contains(text, "proxy-password") {
				t.Errorf("a password in %s", text)
			}
		})
	}
	if got := fetches.Load() - fetchesBefore; got != 0 {
		t.Errorf("the upstream got %d requests", got)
	}
}

// summarize lists the findings that need attention, and checks that each fault has a remedy.
func summarize(t *testing.T, r report) string {
	var found []string
	for _, f := range r.Findings {
		if f.Result != resultOK && f.Result != resultNote && (f.Check != "mesh" || f.Cause != "disk-low") { // the disk is that of whoever runs the tests
			found = append(found, f.Result+" "+f.Check+" "+f.Cause)
		}
		if f.isFault() && f.Remedy == "" {
			t.Errorf("no remedy: %+v", f)
		}
	}
	return strings.Join(found, ", ")
}

// findClosedPort returns a port that nothing can listen at during the test, because a connection comes from it.
func findClosedPort(t *testing.T) string {
	ln := must(net.Listen("tcp", "127.0.0.1:0"))
	conn := must((&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}).Dial("tcp", ln.Addr().String()))
	t.Cleanup(func() { _, _ = conn.Close(), ln.Close() })
	_, port, _ := net.SplitHostPort(conn.LocalAddr().String())
	return port
}

// A damaged image makes the whole mesh unhealthy, so it needs a node of its own.
func TestDamagedImages(t *testing.T) {
	isolate(t)
	n := startNode(t, node.Config{Name: "n1"})
	n.pushImage(t, "", "app", "deleted", "a deleted layer")
	n.request("DELETE", "/v2/app/blobs/"+digest.FromString("a deleted layer").String(), "", "", "")
	n.pushImage(t, "", "app", "lost", "a lost layer")
	for _, file := range must(filepath.Glob(filepath.Join(n.data, "blobs", "sha256", "*", digest.FromString("a lost layer").Encoded()))) {
		_ = os.Remove(file)
	}
	m := newSetup(t, n).machine
	for _, tag := range []string{"deleted", "lost"} {
		r, text, err := runForReport(t, m, n.Addr()+"/app:"+tag, "--platform", "linux/amd64", "--timeout", "1m")
		if !strings.Contains(summarize(t, r), "fault image layer-missing") || err == nil || !strings.Contains(text, digest.FromString("a " + tag + " layer").Encoded()[:12]) {
			t.Errorf("%s: %v\n%s", tag, err, text)
		}
	}
	await(t, "the warning with its remedy", func() bool {
		text, _, _ := runCommand(t, m, "--server", n.url, "--timeout", "1m")
		return strings.Contains(text, "remedy: push the images that flotilla broken lists again")
	})
}

func TestLayerOnNodeThatIsDown(t *testing.T) {
	isolate(t)
	n := startNode(t, node.Config{Name: "n1"})
	holder := startNode(t, node.Config{Name: "n2", Join: []string{n.GossipAddr()}, SecretFile: n.secretFile, NoVote: true})
	holder.pushImage(t, "", "app", "v1", "a layer")
	files := filepath.Join("blobs", "sha256", "*", digest.FromString("a layer").Encoded())
	await(t, "both copies", func() bool { return len(must(filepath.Glob(filepath.Join(n.data, files)))) == 1 })
	holder.Stop()
	_ = os.Remove(must(filepath.Glob(filepath.Join(n.data, files)))[0])
	r, text, _ := runForReport(t, newSetup(t, n).machine, n.Addr()+"/app:v1", "--platform", "linux/amd64", "--timeout", "1m")
	if !strings.Contains(summarize(t, r), "fault image layer-unavailable") {
		t.Error(text)
	}
}

func TestChecksChangeNothing(t *testing.T) {
	isolate(t)
	n, _ := startRegistry(t)
	s := newSetup(t, n)
	s.saveLogin(s.host, rootAccount)
	t.Setenv("FLOTILLA_SECRET_FILE", n.secretFile)
	s.proxy.ModifyResponse = func(r *http.Response) error {
		isRead, path := r.Request.Method == http.MethodGet, r.Request.URL.Path
		isProbe := strings.HasPrefix(path, "/v2/"+admin.ProbeRepository+"/manifests/"+admin.ProbeTagPrefix) // names no image
		if r.StatusCode < 400 && (!isRead || (strings.Contains(path, "/manifests/") && !isProbe) || strings.Contains(path, "/blobs/")) {
			t.Errorf("%s %s succeeded", r.Request.Method, path)
		}
		if strings.Count(r.Request.Header.Get("Authorization"), ".") == 1 {
			t.Errorf("%s got a token from the mesh's secret, though only the image names this host", path)
		}
		return nil
	}
	s.start()
	if text, _, err := runCommand(t, s.machine, append(s.flags, s.host+"/"+s.image)...); err != nil || !strings.Contains(text, "all its parts") {
		t.Errorf("%v\n%s", err, text)
	}
}

func TestWhichRegistryIsMeant(t *testing.T) {
	isolate(t)
	for _, row := range []struct {
		image         string
		hasServerFlag bool
		want          string
	}{
		{"team/app", false, "https://configured.test team/app:latest"},
		{"app:1", false, "https://configured.test app:1"},
		{"configured.test/app:v1", true, "https://configured.test app:v1"},
		{"other.test:5000/app:v1", false, "https://other.test:5000 app:v1"},
		{"other.test:5000/app:v1", true, "https://configured.test other.test_5000/app:v1"},
		{"other.test:5000", false, "https://other.test:5000 "},
		{"other.test", false, "https://other.test "},
	} {
		cmd := command{timeout: time.Second, hasServerFlag: row.hasServerFlag}
		cmd.Server, cmd.SecretFile = "https://configured.test", "mesh.secret"
		o, err := cmd.buildOptions(t.Context(), []string{row.image})
		if got := o.server.String() + " " + o.imageName(); err != nil || got != row.want || (o.operatorToken != nil) != (o.server.Host == "configured.test") {
			t.Errorf("%+v: %q, %v; uses the secret: %t", row, got, err, o.operatorToken != nil)
		}
	}
}

func TestWaitsEnd(t *testing.T) {
	isolate(t)
	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	d := &doctor{machine: newSetup(t, testNode{}).machine, addresses: []string{"127.0.0.1"}}
	d.server, d.timeout = url.URL{Scheme: "http", Host: silent.Addr().String()}, time.Second
	d.client = d.newHTTPClient(false)
	found := slices.Concat(d.checkProtocol(t.Context()), d.checkBodyLimit(t.Context()))
	if len(found) != 2 || found[0].Cause != "no-answer" || found[1].Cause != "proxy-buffers" {
		t.Errorf("found %+v", found)
	}
}

func TestCredentialHelpers(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helpers are shell scripts")
	}
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for name, row := range map[string]struct {
		script  string
		want    login
		isError bool
	}{
		"password": {`echo "{\"Username\":\"$(cat)\",\"Secret\":\"s\"}"`, login{account: "r.test", password: "s"}, false},
		"token":    {`echo '{"Username":"<token>","Secret":"s"}'`, login{refreshToken: "s"}, false},
		"empty":    {`echo credentials not found in native keychain; exit 1`, login{}, false},
		"chatty":   {`echo the-password; exit 1`, login{}, true},
	} {
		if err := os.Chmod(writeFile(t, filepath.Join(dir, "docker-credential-"+name), "#!/bin/sh\n"+row.script), 0o700); err != nil {
			t.Fatal(err)
		}
		d := doctor{options: options{registryHost: "r.test", timeout: time.Minute}}
		if got, err := d.askHelper(t.Context(), name); got != row.want || (err != nil) != row.isError || strings.Contains(fmt.Sprint(err), "the-password") {
			t.Errorf("%s: %#v, %v", name, got, err)
		}
	}
}

func TestTextStaysText(t *testing.T) {
	var out strings.Builder
	printFinding(&out, fault("x", "a\x1b[2J\nok").withRemedy("b\r"))
	if text := out.String(); strings.ContainsAny(text, "\x1b\r") || strings.Count(text, "\n") != 2 {
		t.Errorf("%q", text)
	}
}

func TestRemedyIsPrintedOnce(t *testing.T) {
	var out strings.Builder
	show := newFindingPrinter(&out)
	for _, remedy := range []string{"start the voters", "start the voters", "add space", "start the voters"} {
		show(fault("x", "broken: %s", remedy).withRemedy("%s", remedy))
	}
	for text, want := range map[string]int{"broken": 4, "start the voters": 1, "add space": 1} {
		if got := strings.Count(out.String(), text); got != want {
			t.Errorf("%q appears %d times, want %d\n%s", text, got, want, &out)
		}
	}
}

func TestRemedyWithoutQuorum(t *testing.T) {
	isolate(t)
	n := startNode(t, node.Config{Name: "n1"})
	var others []testNode
	for _, name := range []string{"n2", "n3"} {
		others = append(others, startNode(t, node.Config{Name: name, Join: []string{n.GossipAddr()}, SecretFile: n.secretFile}))
	}
	await(t, "three voters", func() bool {
		status, _ := n.operator.Status(t.Context())
		return len(slices.DeleteFunc(status.Members, func(m admin.MemberStatus) bool { return m.Role != "voter" })) == 2
	})
	for _, other := range others {
		other.Stop()
	}
	await(t, "the loss of the quorum", func() bool {
		status, _ := n.operator.Status(t.Context())
		return slices.ContainsFunc(status.Warnings, func(w admin.Warning) bool { return w.Code == "no-quorum" })
	})
	text, _, err := runCommand(t, newSetup(t, n).machine, "--server", n.url, "--timeout", "1m")
	if err == nil || strings.Count(text, "start or reconnect n2 or n3") != 1 {
		t.Errorf("%v\n%s", err, text)
	}
}

func FuzzParseChallenge(f *testing.F) {
	f.Add(`Bearer realm="https://r.test/token",service=r.test`)
	f.Fuzz(func(t *testing.T, header string) {
		if c, ok := parseChallenge(header); ok && c.realm != nil && (c.realm.Host == "" || !strings.HasPrefix(c.realm.Scheme, "http")) {
			t.Errorf("%q gives the realm %s", header, c.realm)
		}
	})
}
