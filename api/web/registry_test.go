package web_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// registry is a mesh of one node, with its real public port.
type registry struct {
	t      testing.TB
	url    string
	secret string // file
	gossip string // address
}

// newConfig returns the configuration of the founder of a mesh.
func newConfig(t testing.TB) node.Config {
	return node.Config{
		Name: "n1", Data: t.TempDir(), Zone: "oslo", Weight: 1, Replicas: 1, Quick: true, Drain: time.Second,
		Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0",
	}
}

// newRegistry starts a node; change, where not nil, alters its configuration.
func newRegistry(t testing.TB, change func(*node.Config)) *registry {
	t.Helper()
	cfg := newConfig(t)
	if change != nil {
		change(&cfg)
	}
	r, stop := start(t, cfg)
	t.Cleanup(stop)
	return r
}

// start starts a node, and returns what stops it.
func start(t testing.TB, cfg node.Config) (r *registry, stop func()) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	cfg.Network = network.New(simnet.Of(t).Host(cfg.Name))
	n, err := node.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.AwaitReady(t.Context()); err != nil {
		n.Stop()
		t.Fatal(err)
	}
	return &registry{t, "http://" + n.Addr(), filepath.Join(cfg.Data, "mesh.secret"), n.GossipAddr()}, func() { n.Stop() }
}

// plainClient keeps no cookies, and follows redirects.
func (r *registry) plainClient() *http.Client { return simnet.Of(r.t).Client() }

// reply is a whole answer.
type reply struct {
	t      testing.TB
	status int
	header http.Header
	body   string
}

// send sends a request; body is JSON unless a header says otherwise.
func (r *registry) send(c *http.Client, method, path string, header map[string]string, body string) reply {
	r.t.Helper()
	req, err := http.NewRequestWithContext(r.t.Context(), method, r.url+path, strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	for k, v := range header {
		req.Header.Set(k, v)
		if k == "Host" {
			req.Host = v
		}
	}
	resp, err := c.Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	return reply{r.t, resp.StatusCode, resp.Header, string(b)}
}

// want fails the test unless the answer has this status and all of these texts.
func (a reply) want(status int, texts ...string) reply {
	a.t.Helper()
	if a.status != status {
		a.t.Fatalf("got %d, want %d: %s", a.status, status, a.body)
	}
	for _, text := range texts {
		if !strings.Contains(a.body, text) {
			a.t.Errorf("the answer lacks %q: %s", text, a.body)
		}
	}
	return a
}

// lacks fails the test if the answer has one of these texts.
func (a reply) lacks(texts ...string) reply {
	a.t.Helper()
	for _, text := range texts {
		if strings.Contains(a.body, text) {
			a.t.Errorf("the answer has %q: %s", text, a.body)
		}
	}
	return a
}

// browser keeps cookies, and asks for pages as browsers do.
type browser struct {
	*registry
	client *http.Client
}

const accepts = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"

func (r *registry) browser() browser {
	jar, err := cookiejar.New(nil)
	if err != nil {
		r.t.Fatal(err)
	}
	return browser{r, &http.Client{
		Transport:     r.plainClient().Transport,
		Jar:           jar,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (b browser) get(path string) reply {
	b.t.Helper()
	return b.send(b.client, http.MethodGet, path, map[string]string{"Accept": accepts}, "")
}

// await asks for a page until it has all of the texts.
func (b browser) await(path string, texts ...string) reply {
	b.t.Helper()
	return b.awaitThat(path, func(body string) bool {
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(body, text) })
	})
}

// awaitThat asks for a page until it is as is says.
func (b browser) awaitThat(path string, is func(body string) bool) reply {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), 30*time.Second)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		page := b.get(path)
		if is(page.body) {
			return page
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			b.t.Fatalf("%s is not as it should be: %s", path, page.body)
		}
	}
}

// operate sends an administrator's request, with the mesh's secret.
func (r *registry) operate(method, path string, body any) reply {
	r.t.Helper()
	token, err := node.OperatorToken(r.secret, time.Now())
	if err != nil {
		r.t.Fatal(err)
	}
	b, err := json.Marshal(body)
	if err != nil {
		r.t.Fatal(err)
	}
	answer := r.send(r.plainClient(), method, "/flotilla/v1/"+path, map[string]string{"Authorization": "Bearer " + token}, string(b))
	if answer.status >= 300 {
		r.t.Fatalf("%s %s: %d %s", method, path, answer.status, answer.body)
	}
	return answer
}

// addUser adds an account whose password is its name three times.
func (r *registry) addUser(name string) {
	r.t.Helper()
	r.operate(http.MethodPost, "accounts", map[string]any{"name": name, "kind": "user", "password": strings.Repeat(name, 3), "admin": name == "root"})
}

// push stores content under path as the account, "" for none, and returns its digest.
func (r *registry) push(as, method, path, kind string, content []byte) digest.Digest {
	r.t.Helper()
	req, err := http.NewRequestWithContext(r.t.Context(), method, r.url+path, bytes.NewReader(content))
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header.Set("Content-Type", kind)
	if as != "" {
		req.SetBasicAuth(as, strings.Repeat(as, 3))
	}
	resp, err := r.plainClient().Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		b, _ := io.ReadAll(resp.Body)
		r.t.Fatalf("%s %s: %d %s", method, path, resp.StatusCode, b)
	}
	return digest.FromBytes(content)
}

const imageType = "application/vnd.oci.image.manifest.v1+json"

// pushImage stores an image of one layer, with more at the end of its manifest.
func (r *registry) pushImage(as, repo, tag, more string) digest.Digest {
	r.t.Helper()
	var parts [2]string
	for i, kind := range []string{"application/vnd.oci.image.config.v1+json", "application/vnd.oci.image.layer.v1.tar"} {
		content := []byte(kind + " of " + repo + ":" + tag)
		d := digest.FromBytes(content)
		r.push(as, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), "application/octet-stream", content)
		parts[i] = fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, kind, d, len(content))
	}
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]%s}`, imageType, parts[0], parts[1], more)
	return r.push(as, http.MethodPut, "/v2/"+repo+"/manifests/"+tag, imageType, []byte(body))
}
