package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// blobSize is the size of every blob of a fakeMesh.
const blobSize = 100

// fakeMesh is some Reconcilers with their disks in memory. It is their Membership, Names, Pins and Mirror. A test
// changes its fields only while no pass runs, or from a hook.
type fakeMesh struct {
	t        *testing.T
	nodes    []*fakeNode
	replicas int

	refs      map[digest.Digest]refState
	pinned    map[digest.Digest]int
	unapplied map[digest.Digest]bool
	loose     map[digest.Digest]bool
	ranks     map[digest.Digest]EvictionRank // RankTagged for the others
	logLag    time.Duration                  // how far the log's time is behind the clock
	bucket    fakeBucket
	syncErr   error
	readErr   error  // of Referenced
	beforeEnd func() // called before the list of wanted blobs ends; may be nil

	listed, sized atomic.Int64 // blobs that Wanted and Sizes have returned

	mu        sync.Mutex // also guards the nodes' disks
	members   []ring.Node
	lost      map[digest.Digest]bool
	lostSince time.Time // of the last call of Lost
}

// fakeNode is a Reconciler, and its Store and Copier.
type fakeNode struct {
	*Reconciler
	mesh *fakeMesh
	id   string

	disk      map[digest.Digest]time.Time // the last use of each copy
	copied    []string                    // each call of Download and Send, with its cause
	transfers []Transfer
	failsUpTo digest.Digest // downloads of the blobs up to this one fail
	capacity  int64         // in bytes; 0 means no limit
	isSilent  bool          // it answers no request
	onRequest func()        // called after it has answered a holdings request; may be nil

	isFull atomic.Bool
	stats  atomic.Int64 // files that were examined
}

// newFakeMesh starts one node of weight 1 for each zone named.
func newFakeMesh(t *testing.T, replicas int, zones ...string) *fakeMesh {
	m := &fakeMesh{
		t: t, replicas: replicas,
		refs: map[digest.Digest]refState{}, pinned: map[digest.Digest]int{}, lost: map[digest.Digest]bool{},
	}
	for i, zone := range zones {
		m.members = append(m.members, ring.Node{ID: fmt.Sprint("node", i), Zone: zone, Weight: 1})
	}
	for _, member := range m.members {
		n := &fakeNode{mesh: m, id: member.ID, disk: map[digest.Digest]time.Time{}}
		self, client := peerstest.NewNode(t, n.id, m, m.serve)
		n.Reconciler = New(Config{
			Self: self, Peers: client, Store: n, Copier: n, Catalog: m, Pins: m, Mirror: m, Bucket: &m.bucket,
			RepairRate: 1 << 20, RangeReadTTL: time.Minute,
		})
		m.nodes = append(m.nodes, n)
	}
	return m
}

func (m *fakeMesh) node(id string) *fakeNode {
	return m.nodes[slices.IndexFunc(m.nodes, func(n *fakeNode) bool { return n.id == id })]
}

func (m *fakeMesh) serve(w http.ResponseWriter, r *http.Request) error {
	n := m.node(r.Host)
	switch {
	case n.isSilent:
		return peerstest.ErrRefused
	case r.URL.Path == "/blobs/wake":
		return n.ServeWake(w, r)
	case r.URL.Path == StandInPath:
		return n.ServeStandIn(w, r)
	case n.onRequest != nil:
		defer n.onRequest()
	}
	return n.ServeHoldings(w, r)
}

// addBlob stores d on holders, and references it as state says.
func (m *fakeMesh) addBlob(d digest.Digest, state refState, holders ...*fakeNode) {
	m.refs[d] = state
	for _, n := range holders {
		n.store(d)
	}
}

// nthDigest returns digests that sort by i.
func nthDigest(i int) digest.Digest { return digest.Digest(fmt.Sprintf("sha256:%064x", i)) }

func (m *fakeMesh) Ring() *ring.Ring {
	m.mu.Lock()
	defer m.mu.Unlock()
	return ring.New(m.members, m.replicas)
}

func (m *fakeMesh) Down(id string) bool {
	n, _ := m.Ring().Node(id)
	return n.Down
}

func (m *fakeMesh) Changed() <-chan struct{} { return nil }
func (m *fakeMesh) Sync(context.Context) (time.Time, error) {
	return time.Now().Add(-m.logLag), m.syncErr
}
func (m *fakeMesh) UnappliedBlobs() (map[digest.Digest]bool, error) { return m.unapplied, nil }
func (m *fakeMesh) IsLoose(d digest.Digest) bool                    { return m.loose[d] }

func (m *fakeMesh) Wanted(after digest.Digest, limit int) (page []Wanted, _ error) {
	m.mu.Lock()
	for _, d := range slices.Sorted(maps.Keys(m.refs)) {
		if d > after && m.refs[d] == refWanted && len(page) < limit {
			page = append(page, Wanted{Digest: d, Size: -1, Lost: m.lost[d]})
		}
	}
	m.mu.Unlock()
	m.listed.Add(int64(len(page)))
	if len(page) == 0 && m.beforeEnd != nil {
		m.beforeEnd()
	}
	return page, nil
}

func (m *fakeMesh) Sizes(ds []digest.Digest) ([]int64, error) {
	m.sized.Add(int64(len(ds)))
	return slices.Repeat([]int64{blobSize}, len(ds)), nil
}

func (m *fakeMesh) Referenced(ds []digest.Digest) (named []bool, _ error) {
	for _, d := range ds {
		named = append(named, m.refs[d] != refNone)
	}
	return named, m.readErr
}

func (m *fakeMesh) Lost(_ context.Context, d digest.Digest, since time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lost[d] = true
	m.lostSince = since
	return nil
}

func (m *fakeMesh) Found(_ context.Context, d digest.Digest) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.lost, d)
	return nil
}

func (m *fakeMesh) PinnedCopies(ds []digest.Digest) (copies []int, _ error) {
	for _, d := range ds {
		copies = append(copies, m.pinned[d])
	}
	return copies, nil
}

func (m *fakeMesh) Mirrored(ds []digest.Digest) (only, again []bool, _ error) {
	for _, d := range ds {
		only = append(only, m.refs[d].isMirrorOnly())
		again = append(again, m.refs[d] == refCached)
	}
	return only, again, nil
}

func (m *fakeMesh) EvictionRanks(ds []digest.Digest) (ranks []EvictionRank, _ error) {
	for _, d := range ds {
		rank, isSet := m.ranks[d]
		if !isSet {
			rank = RankTagged
		}
		ranks = append(ranks, rank)
	}
	return ranks, nil
}

// mustRunPass runs a pass, and returns its findings.
func (n *fakeNode) mustRunPass() Health {
	n.mesh.t.Helper()
	if err := n.RunPass(n.mesh.t.Context()); err != nil {
		n.mesh.t.Fatal(err)
	}
	return n.Health()
}

func (n *fakeNode) store(d digest.Digest) {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	n.disk[d] = time.Now()
}

func (n *fakeNode) lastUse(d digest.Digest) time.Time {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	return n.disk[d]
}

func (n *fakeNode) listDisk() []digest.Digest {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	return slices.Sorted(maps.Keys(n.disk))
}

func (n *fakeNode) Has(d digest.Digest) bool { return !n.lastUse(d).IsZero() }
func (n *fakeNode) Now() time.Time           { return time.Now() }
func (n *fakeNode) Transfers() []Transfer    { return n.transfers }

func (n *fakeNode) Backdate(d digest.Digest, margin time.Duration) (time.Time, bool) {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	if time.Until(n.disk[d]) <= margin {
		return time.Time{}, false
	}
	n.disk[d] = time.Now().Add(-margin)
	return n.disk[d], true
}

func (n *fakeNode) StoredBytes(context.Context) (int64, error) {
	return blobSize * int64(len(n.listDisk())), nil
}

func (n *fakeNode) Touch(d digest.Digest) (int64, bool) {
	if !n.Has(d) {
		return 0, false
	}
	n.store(d)
	return blobSize, true
}

func (n *fakeNode) Full() error {
	if n.isFull.Load() {
		return oci.ErrDiskFull
	}
	return nil
}

func (n *fakeNode) Fits(int64) bool { return !n.isFull.Load() }

func (n *fakeNode) Room() (int64, error) {
	if n.capacity == 0 {
		return minAmpleRoom, nil
	}
	return n.capacity - blobSize*int64(len(n.listDisk())), nil
}

func (n *fakeNode) Stat(d digest.Digest) (int64, time.Time, bool) {
	n.stats.Add(1)
	return blobSize, n.lastUse(d), n.Has(d)
}

func (n *fakeNode) WalkDigests(_ context.Context, after digest.Digest, fn func(digest.Digest) bool) error {
	for _, d := range n.listDisk() {
		if d > after && !fn(d) {
			break
		}
	}
	return nil
}

func (n *fakeNode) Remove(d digest.Digest, cutoff time.Time) (bool, error) {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	if used, held := n.disk[d]; !held || !used.Before(cutoff) {
		return false, nil
	}
	delete(n.disk, d)
	return true, nil
}

func (n *fakeNode) recordCopy(method string, cause link.Cause) {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	n.copied = append(n.copied, fmt.Sprint(method, " ", cause))
}

func (n *fakeNode) Download(ctx context.Context, _ string, d digest.Digest, cause link.Cause) error {
	n.recordCopy("download", cause)
	return n.Prefetch(ctx, "", d)
}

func (n *fakeNode) Prefetch(_ context.Context, _ string, d digest.Digest) error {
	if d <= n.failsUpTo {
		return errors.New("this blob always fails")
	}
	if !n.mesh.bucket.Has(d) && !slices.ContainsFunc(n.mesh.nodes, func(o *fakeNode) bool { return o.Has(d) }) {
		return oci.ErrBlobUnknown
	}
	return n.storeIfRoom(d)
}

func (n *fakeNode) storeIfRoom(d digest.Digest) error {
	n.mesh.mu.Lock()
	defer n.mesh.mu.Unlock()
	if _, held := n.disk[d]; !held && n.capacity > 0 && blobSize*int64(len(n.disk)+1) > n.capacity {
		return oci.ErrDiskFull
	}
	n.disk[d] = time.Now()
	return nil
}

func (n *fakeNode) Send(_ context.Context, d digest.Digest, to []ring.Node, cause link.Cause) (made int) {
	n.recordCopy("send", cause)
	for _, member := range to {
		if target := n.mesh.node(member.ID); target.Full() == nil && target.storeIfRoom(d) == nil {
			made++
		}
	}
	return made
}
