package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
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
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const patience = 2 * time.Minute

// testMesh is one real catalog that the services of several nodes share. The nodes a and b are in zone
// east, and c is in zone west. At first a leads.
type testMesh struct {
	*testing.T
	catalog *metadata.Catalog
	nodes   map[string]*testNode

	mu     sync.Mutex
	leader string
	alive  []string
	log    bytes.Buffer
}

// testNode is a Service with its view of the catalog.
type testNode struct {
	*Service
	*metadata.Catalog
	mesh     *testMesh
	isCutOff atomic.Bool
	trimmed  atomic.Uint64      // changes up to this number are hidden
	remote   atomic.Int64       // calls that would reach another node
	onRead   func(after uint64) // if set, runs before each read of the history
	crash    func()
}

func newMesh(t *testing.T) *testMesh {
	return &testMesh{T: t, catalog: catalogtest.Found(t), nodes: map[string]*testNode{}, leader: "a", alive: []string{"a", "b", "c"}}
}

// newNode returns a node that does not run yet.
func (m *testMesh) newNode(id string, change ...func(*Config)) *testNode {
	n := &testNode{Catalog: m.catalog, mesh: m}
	cfg := Config{
		ID: id, Catalog: n, Settings: api.Settings(m.catalog), Peers: &http.Client{Transport: m}, RegistryName: "registry.example",
		Network: network.New(simnet.Of(m.T)),
		Alive: func() []string {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.alive
		},
		IsValidZone: func(zone string) bool { return !strings.Contains(zone, " ") },
		Timing:      Timing{PollInterval: 10 * time.Millisecond, CommitInterval: 50 * time.Millisecond, LeaseTTL: 20 * time.Millisecond, FirstRetryDelay: time.Millisecond, RequestTimeout: patience},
		Log:         slog.New(slog.NewTextHandler(m, &slog.HandlerOptions{Level: slog.LevelDebug})),
	}
	withKeys(1)(&cfg)
	for _, f := range change {
		f(&cfg)
	}
	n.Service = New(cfg)
	m.nodes[id] = n
	return n
}

func (m *testMesh) start(id string, change ...func(*Config)) *testNode {
	n := m.newNode(id, change...)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { n.Run(ctx) })
	n.crash = func() {
		cancel()
		running.Wait()
	}
	m.Cleanup(n.crash)
	return n
}

// withKeys seals with the first key and unseals with any, by a cipher that only hides the text from a search.
func withKeys(keys ...byte) func(*Config) {
	return func(cfg *Config) {
		cfg.Seal = func(use, text string) ([]byte, error) { return fmt.Appendf(nil, "%d %s %x", keys[0], use, text), nil }
		cfg.Unseal = func(use string, sealed []byte) (text string, isCurrent bool, err error) {
			for i, key := range keys {
				if rest, ok := strings.CutPrefix(string(sealed), fmt.Sprintf("%d %s ", key, use)); ok {
					_, err = fmt.Sscanf(rest, "%x", &text)
					return text, i == 0, err
				}
			}
			return "", false, errors.New("another key")
		}
	}
}

// Write collects the log of all nodes.
func (m *testMesh) Write(p []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.log.Write(p)
}

// RoundTrip carries requests between nodes.
func (m *testMesh) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	m.nodes[r.URL.Host].TestHandler(func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusInternalServerError) })(w, r)
	return w.Result(), nil
}

func (m *testMesh) setMembers(leader string, alive ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leader, m.alive = leader, alive
}

func (n *testNode) Members() []metadata.Member {
	return []metadata.Member{{ID: "a", Name: "a", Zone: "east"}, {ID: "b", Name: "b", Zone: "east"}, {ID: "c", Name: "c", Zone: "west"}}
}

func (n *testNode) Status() metadata.Status {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	return metadata.Status{Leader: n.mesh.leader}
}

func (n *testNode) reachLeader() error {
	n.remote.Add(1)
	if n.isCutOff.Load() {
		return oci.ErrUnavailable
	}
	return nil
}

func (n *testNode) Sync(ctx context.Context) error {
	if err := n.reachLeader(); err != nil {
		return err
	}
	return n.Catalog.Sync(ctx)
}

func (n *testNode) SetCursor(ctx context.Context, key string, value []byte, revision uint64) error {
	if err := n.reachLeader(); err != nil {
		return err
	}
	return n.Catalog.SetCursor(ctx, key, value, revision)
}

func (n *testNode) HistoryAfter(after uint64, limit int) ([]metadata.NameChange, uint64, error) {
	if n.onRead != nil {
		n.onRead(after)
	}
	return n.Catalog.HistoryAfter(max(after, n.trimmed.Load()), limit)
}

func (m *testMesh) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *testMesh) await(what string, isMet func() bool) {
	m.Helper()
	for deadline := time.Now().Add(patience); !isMet(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			m.Fatalf("timed out waiting for %s", what)
		}
	}
}

// push stores the manifest that content stands for under the tags, as the account ann.
func (m *testMesh) push(repo, content string, tags ...string) digest.Digest {
	m.Helper()
	body := []byte(content)
	manifest := oci.Manifest{Digest: digest.FromBytes(body), MediaType: oci.TypeImage, Size: int64(len(body))}
	m.must(m.catalog.PutManifest(metadata.WithActor(m.Context(), "ann"), metadata.Put{Repo: repo, Tags: tags, Manifest: manifest, Body: body}))
	return manifest.Digest
}

func (n *testNode) add(w admin.Webhook) []string {
	n.mesh.Helper()
	result, err := n.Add(n.mesh.Context(), "ann", w, admin.EditOf[admin.WebhookEdit](w))
	n.mesh.must(err)
	return result.Warnings
}

// awaitStatus waits until the status of the first webhook meets a condition.
func (n *testNode) awaitStatus(what string, isMet func(admin.WebhookStatus) bool) (status admin.WebhookStatus) {
	n.mesh.Helper()
	n.mesh.await(what, func() bool {
		all, err := n.localStatus(n.mesh.Context())
		n.mesh.must(err)
		status = all[0]
		return isMet(status)
	})
	return status
}

func (n *testNode) awaitState(state string) admin.WebhookStatus {
	n.mesh.Helper()
	return n.awaitStatus("the state "+state, func(s admin.WebhookStatus) bool { return s.State == state })
}

// receiver records CloudEvents, and answers as its function says.
type receiver struct {
	*httptest.Server
	mesh *testMesh

	mu       sync.Mutex
	respond  func(w http.ResponseWriter, r *http.Request, e cloudEvent) (isAccepted bool)
	requests []received
}

type received struct {
	cloudEvent
	request    *http.Request
	body       []byte
	at         time.Time
	isAccepted bool
}

func (m *testMesh) newReceiver() *receiver {
	r := &receiver{mesh: m}
	r.Server = simnet.Of(m.T).StartServer(r)
	m.Cleanup(func() {
		r.CloseClientConnections()
		r.Close()
	})
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	got := received{request: req, at: time.Now()}
	var err error
	if got.body, err = io.ReadAll(req.Body); err != nil || json.Unmarshal(got.body, &got.cloudEvent) != nil {
		panic(http.ErrAbortHandler)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	got.isAccepted = r.respond == nil || r.respond(w, req, got.cloudEvent)
	r.requests = append(r.requests, got)
}

// answer makes the receiver answer all requests with status.
func (r *receiver) answer(status int) {
	r.setRespond(func(w http.ResponseWriter, _ *http.Request, _ cloudEvent) bool {
		w.WriteHeader(status)
		return status/100 == 2
	})
}

func (r *receiver) setRespond(respond func(http.ResponseWriter, *http.Request, cloudEvent) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.respond = respond
}

func (r *receiver) all() []received {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.requests)
}

// expect waits until as many distinct events were accepted as want has, and compares them. An event is
// written as "tagged app:v1".
func (r *receiver) expect(want ...string) (events []received) {
	r.mesh.Helper()
	var got []string
	r.mesh.await(fmt.Sprint("the events ", want), func() bool {
		events, got = nil, nil
		for _, e := range r.all() {
			if e.isAccepted && !slices.ContainsFunc(events, func(old received) bool { return old.ID == e.ID }) {
				events, got = append(events, e), append(got, strings.TrimPrefix(e.Type, cloudEventTypePrefix)+" "+e.Subject)
			}
		}
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		r.mesh.Fatalf("events\n%q, want\n%q", got, want)
	}
	return events
}
