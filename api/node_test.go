package api_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
)

const selfID = "0b6e2a9c-3f1d-4c57-9a8e-6d2f4b7c1e50"

// node is a whole registry on one disk: real bytes, a real catalogue of a mesh
// of one, the test's network.
type node struct {
	cfg     api.Config
	url     string
	blobs   string // folder of stored bytes
	handler http.Handler
	catalog *metadata.Catalog
	auth    *auth.Authority
	client  *http.Client
	log     *lines
	skew    atomic.Int64 // of the catalogue's clock

	isKeepDeletedUnreadable atomic.Bool

	mu     sync.Mutex // guards served
	served []api.Served
}

// health is set by the test.
type health struct{ read, write error }

func (h health) Ready() error                   { return h.read }
func (h health) Writable(context.Context) error { return h.write }

// atomicHealth is health that changes.
type atomicHealth struct{ atomic.Pointer[health] }

func (a *atomicHealth) Ready() error                       { return a.Load().Ready() }
func (a *atomicHealth) Writable(ctx context.Context) error { return a.Load().Writable(ctx) }

// newNode starts a node; change, where not nil, alters its configuration.
func newNode(t testing.TB, change func(*api.Config, *metadata.Cluster)) *node {
	t.Helper()
	dir := t.TempDir()
	store, err := disk.Open(disk.Config{Dir: filepath.Join(dir, "bytes")})
	if err != nil {
		t.Fatal(err)
	}
	n := &node{blobs: filepath.Join(dir, "bytes", "blobs"), log: new(lines)}
	cfg := apitest.NewConfig(store, nil, nil) // the catalog and the authority depend on the changes
	cfg.Status = func(_ context.Context, digests bool) any {
		if digests {
			return map[string]string{"leader": "n1", "digest": "sha256:1"}
		}
		return map[string]string{"leader": "n1"}
	}
	recordingAdmin{}.attachTo(&cfg.Admin)
	cfg.Metrics = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "up 1") })
	cfg.RedactedMetrics = cfg.Metrics
	cfg.Observe = n.observe
	cfg.Log = slog.New(slog.NewJSONHandler(n.log, &slog.HandlerOptions{Level: slog.LevelDebug}))

	cluster := metadata.Cluster{ID: "4e1d7c6a-8b2f-4f0e-b9a3-5c7d9e1f2a34", Replicas: 1}
	if change != nil {
		change(&cfg, &cluster)
	}
	cfg.Catalog = newCatalog(t, filepath.Join(dir, "names"), cluster, n)
	cfg.Sites = apitest.Sites{Catalog: cfg.Catalog}
	n.catalog = cfg.Catalog
	if n.auth, err = auth.New(auth.Config{
		Settings: api.Settings(n.catalog), Mesh: func() string { return n.catalog.Cluster().ID }, Cost: 4, Now: n.now, Log: cfg.Log,
		Network: network.New(simnet.Of(t)),
	}); err != nil {
		t.Fatal(err)
	}
	cfg.Auth = n.auth
	n.cfg = cfg
	if n.handler, err = api.New(cfg); err != nil {
		t.Fatal(err)
	}
	server := simnet.Of(t).StartServer(n.handler)
	n.url, n.client = server.URL, &http.Client{Transport: simnet.Of(t).NewTransport()}
	n.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	t.Cleanup(func() {
		server.Close()
		if err := cfg.Catalog.Close(); err != nil {
			t.Error(err)
		}
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

// useDisk replaces the disk of a node.
func useDisk(cfg *api.Config, d apitest.Disk) {
	cfg.Blobs = apitest.Store{Disk: d}
	cfg.Uploads = apitest.Store{Disk: d}
	cfg.OpenLocal = d.Open
}

// handlerWithPublicURL is the handler of n with a configured public URL.
func (n *node) handlerWithPublicURL(t testing.TB, publicURL string) http.Handler {
	t.Helper()
	cfg := n.cfg
	a, err := auth.New(auth.Config{
		Settings: api.Settings(n.catalog), Mesh: func() string { return n.catalog.Cluster().ID }, Cost: 4, PublicURL: publicURL, Log: cfg.Log,
	})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Auth = a
	h, err := api.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// noSettings is a mesh that has agreed on nothing.
type noSettings struct{}

func (noSettings) Version() uint64                           { return 0 }
func (noSettings) List(string) ([]settings.Record, error)    { return nil, nil }
func (noSettings) ListRepositories(string) ([]string, error) { return nil, nil }
func (noSettings) Sync(context.Context) error                { return nil }
func (noSettings) Change(context.Context, string, ...settings.Change) (bool, error) {
	return false, oci.ErrUnavailable
}

// openCatalog returns a catalog for n that belongs to no mesh yet, and its address.
func openCatalog(t testing.TB, dir string, n *node) (*metadata.Catalog, string) {
	t.Helper()
	ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c, err := metadata.Open(metadata.Config{
		Dir: dir, ID: selfID,
		Listener:    ln,
		Dial:        func(context.Context, string) (net.Conn, error) { return nil, errors.New("nobody else is here") },
		Client:      http.DefaultClient,
		Alive:       func() []string { return []string{selfID} },
		OnMembers:   func([]metadata.Member, metadata.Cluster) {},
		Fatal:       func(err error) { t.Errorf("fatal: %v", err) },
		Now:         n.now,
		KeepDeleted: func() (time.Duration, error) { return 0, failIf(n.isKeepDeletedUnreadable.Load(), oci.ErrUnavailable) },
	})
	if err != nil {
		t.Fatal(err)
	}
	return c, ln.Addr().String()
}

// newCatalog founds a mesh of one, for n.
func newCatalog(t testing.TB, dir string, cluster metadata.Cluster, n *node) *metadata.Catalog {
	t.Helper()
	c, address := openCatalog(t, dir, n)
	key, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	self := metadata.Member{ID: selfID, Name: "n1", Key: key, Zone: "default", Weight: 1, Level: metadata.FeatureLevel, Address: address}
	if err := c.Found(ctx, cluster, self); err != nil {
		t.Fatal(err)
	}
	return c
}

func (n *node) now() time.Time { return time.Now().Add(time.Duration(n.skew.Load())) }

func (n *node) observe(s api.Served) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.served = append(n.served, s)
}

// observed waits for the request numbered i from 0: an answer may arrive before
// its handler has told of it.
func (n *node) observed(t testing.TB, i int) api.Served {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		n.mu.Lock()
		served := n.served
		n.mu.Unlock()
		if len(served) > i {
			return served[i]
		}
	}
	t.Fatalf("request %d was never observed", i)
	return api.Served{}
}

// lines is a log that tests read.
type lines struct {
	mu sync.Mutex // guards b
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// head is the header of a request, as in head{"Range": "bytes=0-1"}.
type head map[string]string

// reply is a whole answer.
type reply struct {
	status int
	header http.Header
	body   string
}

// do sends a request; body is a string, an io.Reader or nil.
func (n *node) do(t testing.TB, method, path string, h head, body any) reply {
	t.Helper()
	var r io.Reader
	switch b := body.(type) {
	case string:
		r = strings.NewReader(b)
	case io.Reader:
		r = b
	}
	req, err := http.NewRequestWithContext(t.Context(), method, n.url+path, r)
	if err != nil {
		t.Fatal(err)
	}
	for k, v := range h {
		req.Header.Set(k, v)
	}
	resp, err := n.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return reply{resp.StatusCode, resp.Header, string(b)}
}

// want fails the test unless the answer has this status and these header values.
func (r reply) want(t testing.TB, status int, h head) reply {
	t.Helper()
	if r.status != status {
		t.Fatalf("got %d %s, want %d", r.status, r.body, status)
	}
	for k, v := range h {
		if got := strings.Join(r.header.Values(k), ", "); got != v {
			t.Errorf("%s: got %q, want %q", k, got, v)
		}
	}
	return r
}

// refused fails the test unless the answer is the specification's JSON with
// this status and code.
func (r reply) refused(t testing.TB, status int, code string) reply {
	t.Helper()
	r.want(t, status, head{"Content-Type": "application/json", "Content-Length": fmt.Sprint(len(r.body))})
	var body struct {
		Errors []struct{ Code, Message string }
	}
	if err := json.Unmarshal([]byte(r.body), &body); err != nil || len(body.Errors) != 1 ||
		body.Errors[0].Code != code || body.Errors[0].Message == "" {
		t.Fatalf("got %s, want one error with code %s", r.body, code)
	}
	return r
}

// pushBlob stores content in repo and returns its digest.
func (n *node) pushBlob(t testing.TB, repo, content string) digest.Digest {
	t.Helper()
	d := digest.FromString(content)
	n.do(t, "POST", "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), nil, content).want(t, 201, nil)
	return d
}

// image returns an OCI image of two blobs that it pushes, plus extra fields.
func (n *node) image(t testing.TB, repo, name, extra string) string {
	t.Helper()
	config, layer := "config of "+name, "layer of "+name
	n.pushBlob(t, repo, config)
	n.pushBlob(t, repo, layer)
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]%s}`, oci.TypeImage,
		descriptor("application/vnd.oci.image.config.v1+json", config),
		descriptor("application/vnd.oci.image.layer.v1.tar", layer), extra)
}

// pushImage stores such an image under reference, "" for its digest.
func (n *node) pushImage(t testing.TB, repo, name, reference string) digest.Digest {
	t.Helper()
	body := n.image(t, repo, name, "")
	d := digest.FromString(body)
	if reference == "" {
		reference = d.String()
	}
	n.do(t, "PUT", "/v2/"+repo+"/manifests/"+reference, head{"Content-Type": oci.TypeImage}, body).
		want(t, 201, head{"Docker-Content-Digest": d.String()})
	return d
}

// descriptor is the JSON of a descriptor of content.
func descriptor(mediaType, content string) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, digest.FromString(content), len(content))
}
