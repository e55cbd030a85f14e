package retention

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const day = 24 * time.Hour

// testMesh is a Raft group on real disks and the test's network. Its clocks stand still until a test moves them.
//
// Tags that start with "fixed" are immutable, "listed" on a site list, and "synced" synced. A pin names the tags
// that start with "pinned", and a pin of whole repositories selects those with "bulk". Repositories below up.example
// are mirrored.
type testMesh struct {
	testing.TB
	nodes []*testNode
	clock atomic.Int64 // the true time, in Unix nanoseconds
	types catalogtest.MediaTypes

	// onDelete, if set, takes the place of Catalog.DeleteAll.
	onDelete func(n *testNode, mark metadata.SettingsMark, d metadata.Deletion, commit commitFunc) error
	passTime time.Time // the last result of ConfirmedTime
	atSite   map[digest.Digest]bool
	built    map[digest.Digest]time.Time
	serial   int

	unreachable []string // the members that do not answer for their pulls

	onExpiry      func(*metadata.ExpiryRules) // if set, changes the rules of each expiry pass
	ignoresSites  bool
	untaggedLimit time.Duration // if set, the longest retention of untagged images but forever
}

type commitFunc func(metadata.SettingsMark, metadata.Deletion) error

type testNode struct {
	*metadata.Catalog
	mesh    *testMesh
	service *Service
	member  metadata.Member
	dir     string
	skew    atomic.Int64

	mu                 sync.Mutex
	raftAddr, peerAddr string // empty while the node is down
	peers              *httptest.Server
}

func newTestMesh(t testing.TB, nodes int) *testMesh {
	m := &testMesh{TB: t, atSite: map[digest.Digest]bool{}, built: map[digest.Digest]time.Time{}}
	m.types = catalogtest.OCI()
	m.clock.Store(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano())
	for i := range nodes {
		key, _, err := ed25519.GenerateKey(nil)
		m.must(err)
		id := fmt.Sprintf("00000000-0000-4000-8000-%012d", i+1)
		member := metadata.Member{ID: id, Name: fmt.Sprint("n", i), Key: key, Zone: "default", Weight: 1, Level: metadata.FeatureLevel, Address: "127.0.0.1:1"}
		m.nodes = append(m.nodes, &testNode{mesh: m, member: member, dir: t.TempDir()})
	}
	for i, n := range m.nodes {
		n.start()
		t.Cleanup(n.stop)
		if i == 0 {
			m.must(n.Found(t.Context(), metadata.Cluster{ID: "4e1d7c6a-8b2f-4f0e-b9a3-5c7d9e1f2a34", Replicas: 1}, n.member))
		} else {
			m.retry(func() error { return m.nodes[0].Join(t.Context(), n.member) })
		}
	}
	m.await("all nodes to vote", func() bool { return len(m.leader().Status().Voters) == nodes })
	return m
}

func (n *testNode) now() time.Time { return time.Unix(0, n.mesh.clock.Load()+n.skew.Load()) }

func (n *testNode) addresses() (raft, peers string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.raftAddr, n.peerAddr
}

func (m *testMesh) node(id string) *testNode {
	return m.nodes[slices.IndexFunc(m.nodes, func(n *testNode) bool { return n.member.ID == id })]
}

// RoundTrip sends a peer request to the node that its host names.
func (n *testNode) RoundTrip(r *http.Request) (*http.Response, error) {
	_, addr := n.mesh.node(r.URL.Hostname()).addresses()
	if addr == "" {
		return nil, errors.New("the node is down")
	}
	r = r.Clone(r.Context())
	r.URL.Scheme, r.URL.Host = "http", addr
	r.Header.Set("Caller", n.member.ID)
	return simnet.Of(n.mesh.TB).Client().Transport.RoundTrip(r)
}

func (n *testNode) start() {
	m := n.mesh
	var raftAddr string
	n.service = New()
	n.Catalog, raftAddr = catalogtest.Open(m.TB, metadata.Config{
		Dir: n.dir, ID: n.member.ID, Client: &http.Client{Transport: n}, Now: n.now, Untagged: hookedRules{n.service, m}, MustStay: n.service.MustStay,
		Dial: func(ctx context.Context, id string) (net.Conn, error) {
			addr, _ := m.node(id).addresses()
			if addr == "" {
				return nil, errors.New("the node is down")
			}
			return simnet.Of(n.mesh.TB).DialContext(ctx, "tcp", addr)
		},
		Alive: func() (ids []string) {
			for _, other := range m.nodes {
				if addr, _ := other.addresses(); addr != "" || other == n {
					ids = append(ids, other.member.ID)
				}
			}
			return ids
		},
		Timing: metadata.Timing{Election: 500 * time.Millisecond, Stable: 100 * time.Millisecond, Tick: 50 * time.Millisecond, Proof: 10 * time.Second},
	})
	n.service.Connect(n.serviceConfig())
	handler := n.PeerHandler()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peers = simnet.Of(n.mesh.TB).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r.WithContext(peer.WithCaller(r.Context(), r.Header.Get("Caller"))))
	}))
	n.raftAddr, n.peerAddr = raftAddr, n.peers.Listener.Addr().String()
}

func (n *testNode) stop() {
	n.mu.Lock()
	n.raftAddr, n.peerAddr = "", ""
	n.mu.Unlock()
	_ = n.Close()
	_ = n.peers.Config.Close()
}

func (n *testNode) serviceConfig() Config {
	return Config{
		Catalog: hookedCatalog{n.Catalog, n}, Settings: api.Settings(n.Catalog), Now: n.now, Log: slog.New(slog.DiscardHandler),
		FormatSize:          func(bytes int64) string { return fmt.Sprint(bytes, " B") },
		Protection:          loadTestProtection,
		CollectPulls:        func(context.Context) ([]string, error) { return n.mesh.unreachable, nil },
		BuildTime:           func(_ context.Context, _ string, d digest.Digest) (time.Time, error) { return n.mesh.built[d], nil },
		PlannedKeepUntagged: func(*settings.Plan) time.Duration { return n.Cluster().UntaggedAfter },
		SiteImages: func(context.Context) (func(string, digest.Digest, time.Time) bool, error) {
			return func(_ string, d digest.Digest, _ time.Time) bool { return n.mesh.atSite[d] && !n.mesh.ignoresSites }, nil
		},
	}
}

// liftedTable has a row for each prefix of tags that has lost its protection.
func liftedTable() settings.Table[string] {
	return settings.Table[string]{Prefix: "test-lifted/", Noun: "lifted protections", Max: 10}
}

func loadTestProtection(from settings.Reader) (p deletion.Protection, _ error) {
	lifted, err := liftedTable().Rows(from)
	protect := func(prefix string) deletion.TagFilter {
		if slices.ContainsFunc(lifted, func(row settings.Row[string]) bool { return row.ID == prefix }) {
			return func(_, _ string) bool { return false }
		}
		p.Basis = append(p.Basis, prefix)
		return func(_, tag string) bool { return strings.HasPrefix(tag, prefix) }
	}
	p.IsImmutable, p.IsListed, p.IsSynced = protect("fixed"), protect("listed"), protect("synced")
	p.IsMirrored = func(repo string) bool { return strings.HasPrefix(repo, "up.example/") }
	blocks, blocksErr := settings.Compile(blockTable(), from, func(row settings.Row[admin.Block]) (admin.Block, error) { return row.Value, nil })
	p.Blocks = block.NewSet(blocks...)
	p.HasListed = func(string) bool { return false }
	for _, prefix := range []string{"pinned", "bulk"} {
		selects := protect(prefix)
		p.Pins = append(p.Pins, deletion.Pin{
			Holder: "zone berlin", NamesTags: prefix == "pinned", SelectsRepository: func([]string) bool { return true },
			SelectTags: func(_ *metadata.TagView, repo string) (func(string) bool, error) {
				return func(tag string) bool { return selects(repo, tag) }, nil
			},
		})
	}
	return p, cmp.Or(err, blocksErr)
}

// lift ends the protection of the tags that start with prefix.
func (m *testMesh) lift(prefix string) {
	m.Helper()
	_, err := settings.Update(m.Context(), api.Settings(m.leader().Catalog), "ann", func(p *settings.Plan) error { return liftedTable().Put(p, prefix, prefix) })
	m.must(err)
}

// hookedRules lets a test change what the expiry of untagged images is told.
type hookedRules struct {
	service *Service
	mesh    *testMesh
}

func (r hookedRules) KeepUntagged(repo string) time.Duration {
	return r.limit(r.service.KeepUntagged(repo))
}

func (r hookedRules) limit(keep time.Duration) time.Duration {
	return min(keep, cmp.Or(r.mesh.untaggedLimit, keep))
}

func (r hookedRules) PrepareExpiry(ctx context.Context) (metadata.ExpiryRules, error) {
	rules, err := r.service.PrepareExpiry(ctx)
	rules.Shortest = r.limit(rules.Shortest)
	if r.mesh.onExpiry != nil {
		r.mesh.onExpiry(&rules)
	}
	return rules, err
}

// hookedCatalog lets a test act between a decision and its log entry.
type hookedCatalog struct {
	*metadata.Catalog
	node *testNode
}

func (c hookedCatalog) ConfirmedTime(ctx context.Context) (now time.Time, err error) {
	c.node.mesh.passTime, err = c.Catalog.ConfirmedTime(ctx)
	return c.node.mesh.passTime, err
}

func (c hookedCatalog) DeleteAll(ctx context.Context, mark metadata.SettingsMark, all ...metadata.Deletion) (bool, error) {
	return true, c.commitAfterHooks(ctx, mark, all, 0)
}

// commitAfterHooks passes the deletions from next on through onDelete, and then commits all in one entry.
func (c hookedCatalog) commitAfterHooks(
	ctx context.Context, mark metadata.SettingsMark, all []metadata.Deletion, next int,
) error {
	if c.node.mesh.onDelete == nil || next == len(all) {
		_, err := c.Catalog.DeleteAll(ctx, mark, all...)
		return err
	}
	return c.node.mesh.onDelete(c.node, mark, all[next], func(mark metadata.SettingsMark, d metadata.Deletion) error {
		all[next] = d
		return c.commitAfterHooks(ctx, mark, all, next+1)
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
	for deadline := time.Now().Add(3 * time.Minute); !isDone(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			m.Fatalf("timed out waiting for %s", what)
		}
	}
}

// retry repeats a request until the mesh has a leader that answers it.
func (m *testMesh) retry(request func() error) {
	m.Helper()
	var err error
	m.await("the mesh to answer", func() bool { err = request(); return !errors.Is(err, oci.ErrUnavailable) })
	m.must(err)
}

// leader returns the leader, once its replica is current.
func (m *testMesh) leader() (leader *testNode) {
	m.Helper()
	m.await("a leader", func() bool {
		i := slices.IndexFunc(m.nodes, func(n *testNode) bool { return n.Status().State == "leader" })
		if i >= 0 {
			leader = m.nodes[i]
		}
		return i >= 0 && leader.Sync(m.Context()) == nil
	})
	return leader
}

func (m *testMesh) now() time.Time          { return time.Unix(0, m.clock.Load()) }
func (m *testMesh) advance(d time.Duration) { m.clock.Add(int64(d)) }

func (m *testMesh) applyWith(text string, opts settings.ApplyOptions) (changes string, result settings.Result, err error) {
	n := m.leader()
	return settings.Document{Store: api.Settings(n.Catalog), Sections: []settings.Section{n.service.Section()}}.Apply(m.Context(), []byte(text), opts)
}

// applyTo applies a document through s, as an operator would.
func (m *testMesh) applyTo(s *Service, text string) (settings.Result, error) {
	document := settings.Document{Store: s.cfg.Settings, Sections: []settings.Section{s.Section()}}
	_, result, err := document.Apply(m.Context(), []byte(text), settings.ApplyOptions{})
	return result, err
}

// setRules applies rules as a file of --apply would.
func (m *testMesh) setRules(rules ...string) {
	m.Helper()
	m.retry(func() error {
		_, _, err := m.applyWith("retention: ["+strings.Join(rules, ", ")+"]", settings.ApplyOptions{IsUnattended: true})
		return err
	})
}

func (m *testMesh) pass() {
	m.Helper()
	m.retry(func() error { return m.leader().service.runPass(m.Context()) })
}

// newImage returns a manifest with a shared layer and one of its own.
func (m *testMesh) newImage() oci.Manifest {
	m.serial++
	return oci.Manifest{
		MediaType: m.types.Image, Digest: digest.FromString(fmt.Sprint("manifest", m.serial)), Size: 2,
		Blobs: []oci.Descriptor{{Digest: digest.FromString("base"), Size: 1000}, {Digest: digest.FromString(fmt.Sprint("layer", m.serial)), Size: 100}},
	}
}

// put stores a manifest and its blobs.
func (m *testMesh) put(repo string, manifest oci.Manifest, tags ...string) digest.Digest {
	m.Helper()
	m.retry(func() error {
		n := m.leader()
		for _, b := range manifest.Blobs {
			if err := n.LinkBlob(m.Context(), repo, b.Digest, b.Size, m.now().Add(1000*day)); err != nil { // no deadline
				return err
			}
		}
		return n.PutManifest(m.Context(), metadata.Put{Repo: repo, Tags: tags, Manifest: manifest, Body: []byte("{}")})
	})
	return manifest.Digest
}

// push stores a new image, a second after the last.
func (m *testMesh) push(repo string, tags ...string) digest.Digest {
	m.Helper()
	m.advance(time.Second)
	return m.put(repo, m.newImage(), tags...)
}

func (m *testMesh) pull(repo string, d digest.Digest) {
	m.Helper()
	m.retry(func() error {
		return m.leader().RecordPulls(m.Context(), []metadata.Pull{{Repo: repo, Digest: d, At: m.now()}}, false)
	})
}

func (m *testMesh) tags(repo string) (tags []metadata.TagDetails) {
	m.Helper()
	m.must(m.leader().ViewTags(func(view *metadata.TagView) (err error) {
		tags, err = view.TagsByImage(repo)
		return err
	}))
	return tags
}

func (m *testMesh) wantTags(repo, want string) {
	m.Helper()
	var names []string
	for _, tag := range m.tags(repo) {
		names = append(names, tag.Name)
	}
	slices.Sort(names)
	if strings.Join(names, " ") != want {
		m.Fatalf("%s has the tags %q, want %q", repo, names, want)
	}
}

func (m *testMesh) hasManifest(repo string, d digest.Digest) bool {
	_, err := m.leader().ManifestHere(repo, d)
	return err == nil
}

// runOnOneNode runs a parallel test on a new mesh of one node.
func runOnOneNode(t *testing.T, test func(*testMesh)) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) { test(newTestMesh(t, 1)) })
}

// runWithMediaTypes is runOnOneNode with the manifests of OCI, and then with those of Docker.
func runWithMediaTypes(t *testing.T, test func(*testMesh)) {
	t.Parallel()
	catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
		m := newTestMesh(t, 1)
		m.types = types
		test(m)
	})
}

// newService returns a second Service on the leader's catalog. No background task uses it, so a test may change its Config.
func (m *testMesh) newService() *Service {
	s := New()
	s.Connect(m.leader().serviceConfig())
	return s
}

func (m *testMesh) snapshot() *snapshot {
	m.Helper()
	current, err := m.leader().service.currentSnapshot()
	m.must(err)
	return current
}
