package fleet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const (
	raftID       = catalogtest.NodeID
	otherID      = "00000000-0000-4000-8000-000000000002"
	rootPassword = "root's password"
)

// testMesh is two public ports, each with its own Centre, on one real Raft log and one disk.
type testMesh struct {
	*testing.T
	catalog *metadata.Catalog
	nodes   [2]*testNode
	admin   *client.Client
	client  *http.Client
	audit   syncBuffer
	pulls   pullLog
	blocks  atomic.Pointer[block.Set]
	skew    atomic.Int64 // added to the clocks of the Centres
	entries atomic.Int64 // with site records
}

type testNode struct {
	*Centre
	auth    *auth.Authority
	url     string
	peerURL string
}

type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// twoMembers shows both nodes as members.
type twoMembers struct{ *metadata.Catalog }

func (twoMembers) Members() []metadata.Member {
	return []metadata.Member{{ID: raftID, Name: "n0"}, {ID: otherID, Name: "n1"}}
}

// RoundTrip sends a peer request to the node that its host names.
func (m *testMesh) RoundTrip(r *http.Request) (*http.Response, error) {
	to := m.nodes[0]
	if r.URL.Host == otherID {
		to = m.nodes[1]
	}
	r = r.Clone(r.Context())
	r.URL.Scheme, r.URL.Host, _ = strings.Cut(to.peerURL, "://")
	return m.client.Transport.RoundTrip(r)
}

// unusedAdmin stands for the operations that a site must never reach. Calling one panics.
type unusedAdmin struct {
	api.Members
	api.Collector
	api.Archive
	api.Checker
	api.Pinner
}

// privateMirror claims the names below up.example. Serving one fails.
type privateMirror struct{ apitest.Mirror }

func (privateMirror) Resolve(host, name string) (string, bool) {
	if host == "up.example" {
		return host + "/" + name, true
	}
	return name, strings.HasPrefix(name, "up.example/")
}

func (privateMirror) Pushes(string) error { return oci.ErrDenied }

func newTestMesh(t *testing.T, maxClients int, changes ...func(*catalogtest.Mesh)) *testMesh {
	m := &testMesh{T: t, client: simnet.Of(t).Client(), nodes: [2]*testNode{{Centre: New()}, {Centre: New()}}}
	m.openCatalog(changes)
	store, err := disk.Open(disk.Config{Dir: filepath.Join(t.TempDir(), "blobs")})
	m.must(err)
	t.Cleanup(func() { _ = store.Close() })
	for i, id := range []string{raftID, otherID} {
		m.startNode(m.nodes[i], id, store, maxClients)
	}
	_, _, err = m.nodes[0].auth.AddUser(t.Context(), "test", "root", rootPassword, true)
	m.must(err)
	m.admin = client.New(client.Config{Server: m.nodes[0].url, Account: "root", Password: rootPassword, HTTPClient: m.client})
	return m
}

func (m *testMesh) openCatalog(changes []func(*catalogtest.Mesh)) {
	m.catalog = catalogtest.Found(m.T, func(c *catalogtest.Mesh) {
		for _, change := range changes {
			change(c)
		}
		c.Config.OnTags = func(repo string) {
			for _, n := range m.nodes {
				n.OnTags(repo)
			}
		}
		c.Config.OnSites = func(keys []string) {
			m.entries.Add(1)
			for _, n := range m.nodes {
				n.OnSites(keys)
			}
		}
	})
}

func (m *testMesh) startNode(n *testNode, id string, store *disk.Store, maxClients int) {
	log := slog.New(slog.DiscardHandler)
	n.Connect(Config{
		ID: id, Catalog: twoMembers{m.catalog}, Settings: api.Settings(m.catalog), Client: &http.Client{Transport: m}, Log: log,
		Alive: func() []string { return []string{raftID, otherID} },
		PatternResolver: func(settings.Reader) (func(string) (string, bool), error) {
			return func(pattern string) (string, bool) { return privateMirror{}.Resolve("", pattern) }, nil
		},
		Directives:         []DirectiveSource{readTestBlocks},
		LoadBlocks:         func() (block.Set, error) { return *cmp.Or(m.blocks.Load(), &block.Set{}), nil },
		NotePull:           m.pulls.note,
		EvaluationInterval: time.Millisecond, SummaryInterval: time.Hour, // tests store summaries themselves
		Now: func() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) },
	})
	var err error
	n.auth, err = auth.New(auth.Config{Settings: api.Settings(m.catalog), Mesh: func() string { return m.catalog.Cluster().ID }, LookupSite: n.LookupSite, Cost: 4, Log: log})
	m.must(err)

	cfg := apitest.NewConfig(store, m.catalog, n.auth)
	cfg.Node = id
	cfg.Status = func(context.Context, bool) any { return "the status" }
	cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
	cfg.Deltas = func(w http.ResponseWriter, r *http.Request, _ digest.Digest, _ int64, readable func(digest.Digest) bool) bool {
		w.Header().Set("Base-Readable", fmt.Sprint(r.Header.Get("Base") != "" && readable(digest.Digest(r.Header.Get("Base")))))
		return false
	}
	cfg.Mirror = privateMirror{}
	cfg.Fleet = n.Centre
	cfg.MaxSitePolls = maxClients * 3 / 4
	cfg.MaxSiteDownloads = maxClients / 8
	cfg.Audit = slog.New(slog.NewJSONHandler(&m.audit, nil))

	unused := unusedAdmin{}
	cfg.Admin.Members = unused
	cfg.Admin.Collector = unused
	cfg.Admin.Archive = unused
	cfg.Admin.Checker = unused
	cfg.Admin.Pinner = unused
	handler, err := api.New(cfg)
	m.must(err)
	public := simnet.Of(m.T).NewServer(handler)
	public.Config.ConnContext = api.WithConn
	public.Start()
	peers := simnet.Of(m.T).StartServer(n.SurveyHandler(func(w http.ResponseWriter, err error) { http.Error(w, err.Error(), http.StatusServiceUnavailable) }))
	n.url, n.peerURL = public.URL, peers.URL
	var wg sync.WaitGroup
	wg.Go(func() { n.Run(m.Context()) })
	m.Cleanup(func() {
		public.Close()
		peers.Close()
		wg.Wait()
	})
}

func (m *testMesh) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *testMesh) await(what string, isDone func() bool) {
	m.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !isDone(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(deadline) {
			m.Fatalf("timed out waiting for %s", what)
		}
	}
}

type reply struct {
	status int // 0 if the request failed
	header http.Header
	body   string
}

// send is safe on any goroutine. headers are pairs of name and value.
func (m *testMesh) send(node int, method, path, authorization, body string, headers ...string) reply {
	r, err := http.NewRequestWithContext(m.Context(), method, m.nodes[node].url+path, strings.NewReader(body))
	if err != nil {
		return reply{body: err.Error()}
	}
	if authorization != "" {
		r.Header.Set("Authorization", authorization)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	response, err := m.client.Transport.RoundTrip(r)
	if err != nil {
		return reply{body: err.Error()}
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return reply{response.StatusCode, response.Header, string(text)}
}

func (m *testMesh) want(got reply, status int, text string) reply {
	m.Helper()
	if got.status != status || !strings.Contains(got.body, text) {
		m.Fatalf("got %d %.300s, want %d %s", got.status, got.body, status, text)
	}
	return got
}

func basic(username, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(username+":"+password))
}

func toJSON(v any) string {
	encoded, _ := json.Marshal(v)
	return string(encoded)
}

func (m *testMesh) pushBlob(repo, content string) digest.Digest {
	m.Helper()
	d := digest.FromString(content)
	m.want(m.send(0, "POST", "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), basic("root", rootPassword), content), 201, "")
	return d
}

// push stores an image whose only blob is content. Without a tag, it is stored by digest.
func (m *testMesh) push(repo, tag, content string, subject digest.Digest) digest.Digest {
	m.Helper()
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/x-test","digest":%q,"size":%d},"layers":[]`,
		oci.TypeImage, m.pushBlob(repo, content), len(content))
	if subject != "" {
		body += fmt.Sprintf(`,"subject":{"mediaType":%q,"digest":%q,"size":1}`, oci.TypeImage, subject)
	}
	body += "}"
	if tag == "" {
		tag = digest.FromString(body).String()
	}
	m.want(m.send(0, "PUT", "/v2/"+repo+"/manifests/"+tag, basic("root", rootPassword), body, "Content-Type", oci.TypeImage), 201, "")
	return digest.FromString(body)
}

func (m *testMesh) pin(p admin.SitePin) []string {
	m.Helper()
	done, err := m.admin.AddSitePin(m.Context(), p)
	m.must(err)
	return done.Warnings
}

func (m *testMesh) enrol(node int, token, name, secret string) reply {
	return m.send(node, "POST", sitelist.EnrolPath, "", toJSON(sitelist.EnrolRequest{Token: token, Name: name, MeshID: "mesh", SecretHash: sitelist.HashSecret(secret)}))
}

// testSite speaks the protocol of a site.
type testSite struct {
	m            *testMesh
	name, secret string
	list         sitelist.List
}

func (m *testMesh) addSite(name, allow string, labels ...string) *testSite {
	m.Helper()
	token, err := m.admin.AddSite(m.Context(), admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: []string{allow}, SetLabels: labels}})
	m.must(err)
	s := &testSite{m: m, name: name, secret: sitelist.NewSecret()}
	m.want(m.enrol(0, token.Token, "Some-Host", s.secret), 200, `"name":"`+name+`"`)
	return s
}

func (s *testSite) credentials() string { return basic(sitelist.Credentials(s.name, s.secret)) }

func (s *testSite) poll(node int, wait string) reply {
	return s.m.send(node, "GET", sitelist.ListPath+"?have="+s.list.Hash+"&wait="+wait, s.credentials(), "")
}

// startPoll returns once the poll waits at the node.
func (s *testSite) startPoll(node int) <-chan reply {
	e, err := s.m.nodes[node].syncEvaluation(s.m.Context())
	s.m.must(err)
	s.m.nodes[node].recordLists(e) // a node that skipped the site's list would not send a difference
	before, answer := s.m.nodes[node].WaitingPolls(), make(chan reply, 1)
	go func() { answer <- s.poll(node, "5m") }()
	s.m.await("the poll", func() bool { return s.m.nodes[node].WaitingPolls() > before })
	return answer
}

// apply patches the site's list, and returns the answer as it was sent.
func (s *testSite) apply(answer reply) sitelist.List {
	s.m.Helper()
	received, err := sitelist.Decode(strings.NewReader(s.m.want(answer, 200, "").body))
	s.m.must(err)
	if received.Index < s.list.Index {
		s.m.Fatalf("the index fell from %d to %d", s.list.Index, received.Index)
	}
	s.list, err = sitelist.Patch(s.list, received)
	s.m.must(err)
	return received
}

// update fetches a list that must have changed, and returns the names in it.
func (s *testSite) update() string {
	s.m.Helper()
	_, err := s.m.nodes[0].syncEvaluation(s.m.Context())
	s.m.must(err)
	s.apply(s.poll(0, "0"))
	var names []string
	for _, image := range s.list.Images {
		names = append(names, image.Name().String())
	}
	return strings.Join(names, " ")
}

func (s *testSite) report(node int, report sitelist.Report) {
	s.m.Helper()
	if report.Instance == "" {
		report.Instance = "first"
	}
	s.m.want(s.m.send(node, "PUT", sitelist.ReportPath, s.credentials(), toJSON(report.Trim())), 204, "")
}

func (s *testSite) reportComplete(node int) {
	s.m.Helper()
	s.report(node, sitelist.Report{Complete: s.list.Hash, Current: s.list.Hash})
}

func (s *testSite) wantState(state string) admin.SiteDetails {
	s.m.Helper()
	got, err := s.m.admin.Site(s.m.Context(), s.name)
	s.m.must(err)
	if got.State != state {
		s.m.Fatalf("%s is %s (%s), want %s", s.name, got.State, got.Why, state)
	}
	return got
}
