package census

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// testMesh runs a Census for each member, on metadata and disks that the test sets directly. A
// member's zone is the first letter of its ID, and members of zone w own nothing.
type testMesh struct {
	t               *testing.T
	replicas, limit int
	bucket          Bucket
	full            string // the member that has no room

	mu         sync.Mutex
	nodes      []ring.Node
	ring       *ring.Ring
	changed    chan struct{}
	index      uint64
	uses       map[digest.Digest]metadata.BlobUse
	holders    map[digest.Digest][]string
	running    map[string]*Census
	stops      map[string]func()
	lacksRoute map[string]bool   // members without the peer route
	lags       map[string]uint64 // entries by which members are behind
	usesRead   int               // digests in all calls of BlobUses
	asked      int               // digests in all requests for holdings
}

func newTestMesh(t *testing.T, ids string, replicas, limit int) *testMesh {
	m := &testMesh{
		t: t, replicas: replicas, limit: limit, index: 100, changed: make(chan struct{}),
		uses: map[digest.Digest]metadata.BlobUse{}, holders: map[digest.Digest][]string{},
		running: map[string]*Census{}, stops: map[string]func(){}, lacksRoute: map[string]bool{}, lags: map[string]uint64{},
	}
	for id := range strings.FieldsSeq(ids) {
		n := ring.Node{ID: id, Zone: id[:1], Weight: 1}
		if n.Zone == "w" {
			n.Weight = 0
		}
		m.nodes = append(m.nodes, n)
	}
	m.ring = ring.New(m.nodes, replicas)
	return m
}

func (m *testMesh) newCensus(id string) *Census {
	c := New()
	c.ledger.limit = m.limit
	yes := func() bool { return true }
	c.Connect(Config{
		ID: id, Catalog: replica{m, id}, Blobs: m, Members: m, Bucket: m.bucket, Client: &http.Client{Transport: m},
		IsReady: yes, HasLeader: yes, Log: slog.New(slog.DiscardHandler),
	})
	return c
}

func (m *testMesh) startAll() *testMesh {
	for _, n := range m.nodes {
		m.start(n.ID)
	}
	return m
}

func (m *testMesh) start(id string) {
	c := m.newCensus(id)
	ctx, cancel := context.WithCancel(m.t.Context())
	var wg sync.WaitGroup
	m.stops[id] = func() { cancel(); wg.Wait() }
	m.t.Cleanup(m.stops[id])
	m.change(func() { m.running[id] = c })
	wg.Go(func() { c.Run(ctx) })
}

// kill stops a member before gossip notices.
func (m *testMesh) kill(id string) {
	m.stops[id]()
	m.change(func() { delete(m.running, id) })
}

func (m *testMesh) change(fn func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	fn()
}

func (m *testMesh) changeNodes(fn func()) {
	m.change(func() {
		fn()
		m.ring = ring.New(m.nodes, m.replicas)
		close(m.changed)
		m.changed = make(chan struct{})
	})
}

func (m *testMesh) setDown(id string, isDown bool) {
	m.changeNodes(func() { m.nodes[slices.IndexFunc(m.nodes, func(n ring.Node) bool { return n.ID == id })].Down = isDown })
}

// commit applies a change of d's use on all members.
func (m *testMesh) commit(d digest.Digest, use metadata.BlobUse) {
	m.change(func() {
		m.uses[d] = use
		for _, c := range m.running {
			c.OnBlobs([]digest.Digest{d})
		}
		m.index++
	})
}

// push confirms a new blob that holders have, at the given time.
func (m *testMesh) push(name any, at time.Time, holders ...string) digest.Digest {
	d := digest.FromString(fmt.Sprint(name))
	m.change(func() { m.holders[d] = holders })
	m.commit(d, metadata.BlobUse{IsWanted: true, LinkedAt: at})
	return d
}

// replicate gives each live owner of d its copy.
func (m *testMesh) replicate(d digest.Digest) {
	m.change(func() {
		for _, n := range m.ring.Owners(d) {
			if !n.Down && !slices.Contains(m.holders[d], n.ID) {
				m.holders[d] = append(m.holders[d], n.ID)
			}
		}
	})
}

// status returns the status at a member, and its health problem.
func (m *testMesh) status(at string) (s admin.Status, problem string) {
	for _, n := range m.Ring().Nodes() {
		s.Members = append(s.Members, admin.MemberStatus{ID: n.ID, Name: n.ID, Zone: n.Zone, State: map[bool]string{false: "up", true: "down"}[n.Down]})
	}
	sum := m.running[at].Summarize(m.t.Context())
	sum.Fill(&s)
	return s, sum.Problem(s.Copies)
}

// freshStatus is status without the summary that may have been cached for a second.
func (m *testMesh) freshStatus(at string) (admin.Status, string) {
	m.running[at].summaries.SetExpiry(time.Time{})
	return m.status(at)
}

func (m *testMesh) Ring() (r *ring.Ring) {
	m.change(func() { r = m.ring })
	return r
}

func (m *testMesh) Changed() (changed <-chan struct{}) {
	m.change(func() { changed = m.changed })
	return changed
}

func (m *testMesh) CopyStates(_ context.Context, node string, ds []digest.Digest) ([]ring.CopyState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running[node] == nil {
		return nil, errors.New("connection refused")
	}
	m.asked += len(ds)
	states := make([]ring.CopyState, len(ds))
	for i, d := range ds {
		if slices.Contains(m.holders[d], node) {
			states[i] = ring.CopyHeld
		} else if node == m.full {
			states[i] = ring.CopyRefused
		}
	}
	return states, nil
}

func (m *testMesh) RoundTrip(r *http.Request) (*http.Response, error) {
	m.mu.Lock()
	c, lacksRoute := m.running[r.URL.Host], m.lacksRoute[r.URL.Host]
	m.mu.Unlock()
	w := httptest.NewRecorder()
	switch {
	case c == nil:
		return nil, errors.New("connection refused")
	case lacksRoute:
		http.NotFound(w, r)
	default:
		c.Handler(func(w http.ResponseWriter, _ error) { w.WriteHeader(http.StatusServiceUnavailable) })(w, r)
	}
	return w.Result(), nil
}

// replica is one member's Catalog.
type replica struct {
	m  *testMesh
	id string
}

func (r replica) Sync(context.Context) error { return nil }

func (r replica) Applied() (index uint64) {
	r.m.change(func() { index = r.m.index - r.m.lags[r.id] })
	return index
}

func (r replica) WaitApplied(_ context.Context, index uint64) error {
	if r.Applied() < index {
		return context.DeadlineExceeded
	}
	return nil
}

func (r replica) WantedUnsized(after digest.Digest, n int) (page []metadata.Want, _ error) {
	r.m.change(func() {
		for _, d := range slices.Sorted(maps.Keys(r.m.uses)) {
			if d > after && r.m.uses[d].IsWanted && len(page) < n {
				page = append(page, metadata.Want{Digest: d})
			}
		}
	})
	return page, nil
}

func (r replica) BlobUses(ds []digest.Digest) (uses []metadata.BlobUse, _ error) {
	r.m.change(func() {
		for _, d := range ds {
			uses = append(uses, r.m.uses[d])
			r.m.usesRead++
		}
	})
	return uses, nil
}
