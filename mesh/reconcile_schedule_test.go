package mesh_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// unsizedNames omits the sizes from its list, as a node's metadata does, and counts the reads.
type unsizedNames struct {
	*metadata
	listed, sized atomic.Int64
	beforeEnd     func() // called before the list ends; may be nil
}

func (n *unsizedNames) Wanted(after digest.Digest, limit int) ([]mesh.Wanted, error) {
	page, err := n.metadata.Wanted(after, limit)
	for i := range page {
		page[i].Size = -1
	}
	n.listed.Add(int64(len(page)))
	if len(page) == 0 && n.beforeEnd != nil {
		n.beforeEnd()
	}
	return page, err
}

func (n *unsizedNames) Sizes(ds []digest.Digest) (sizes []int64, _ error) {
	n.sized.Add(int64(len(ds)))
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, d := range ds {
		sizes = append(sizes, n.wanted[d].Size)
	}
	return sizes, nil
}

// statCounter counts the files that a pass examines.
type statCounter struct {
	*disk.Store
	stats *atomic.Int64
}

func (s statCounter) Stat(d digest.Digest) (int64, time.Time, bool) {
	s.stats.Add(1)
	return s.Store.Stat(d)
}

func (s statCounter) Walk(context.Context, digest.Digest, func(digest.Digest, int64, time.Time) bool) error {
	return errors.New("a walk examines every file")
}

// TestFillIsLinear: a node that lacks many times more blobs than its queue holds copies them in one
// pass, and the next pass looks at no blob by itself.
func TestFillIsLinear(t *testing.T) {
	t.Parallel()
	const n = 30
	names, stats := &unsizedNames{metadata: newMetadata()}, new(atomic.Int64)
	c := newCluster(t, option{replicas: 3, config: func(cfg *mesh.BlobsConfig) {
		cfg.Names, cfg.Local = names, statCounter{cfg.Local.(*disk.Store), stats}
	}}, "a", "a", "a")
	var bytes int64
	for i := range n {
		content := bytesOf(uint64(i), 10+i)
		for _, p := range c.nodes[:1+i%2] { // two ranks
			p.hold(t, content)
		}
		names.want(digest.FromBytes(content), len(content))
		bytes += int64(len(content))
	}
	fresh := c.nodes[2]
	if err := fresh.blobs.ReconcileWithQueueLimit(t.Context(), 3); err != nil {
		t.Fatal(err)
	}
	if h := fresh.blobs.Health(); h.Repaired != n || h.Failed != 0 || h.BytesToMove != 0 || names.listed.Load() > 3*n {
		t.Errorf("%d repaired, %d failed, %d bytes to move, %d listed", h.Repaired, h.Failed, h.BytesToMove, names.listed.Load())
	}
	names.sized.Store(0)
	fresh.reconcile(t)
	if h := fresh.blobs.Health(); h.HeldBlobs != n || h.HeldBytes != bytes || names.sized.Load() != 0 || stats.Load() != 0 {
		t.Errorf("after %d sizes and %d files were looked up: %+v", names.sized.Load(), stats.Load(), h)
	}
}

// prepareLongScan returns a node of c whose scan takes two batches, and which lacks one blob of the first.
func prepareLongScan(t *testing.T, c *cluster, names *unsizedNames) *peer {
	t.Helper()
	fresh, content := c.nodes[1], bytesOf(1, 100)
	c.nodes[0].hold(t, content)
	names.want(digest.FromBytes(content), len(content))
	for i := range 1010 { // these sort last, and need no repair
		d := digest.Digest(fmt.Sprintf("sha256:ffff%060x", i))
		if err := errors.Join(os.MkdirAll(filepath.Dir(fresh.file(d)), 0o700), os.WriteFile(fresh.file(d), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		names.want(d, 0)
	}
	return fresh
}

// TestRepairBeginsDuringScan: the end of a long scan waits for a copy that its first batch has asked for.
func TestRepairBeginsDuringScan(t *testing.T) {
	t.Parallel()
	names := &unsizedNames{metadata: newMetadata()}
	c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.Names = names }}, "a", "a")
	fresh := prepareLongScan(t, c, names)
	names.beforeEnd = func() {
		until(t, "the copy is made", func() bool { return fresh.blobs.Stats().Repaired == 1 })
		if h := fresh.blobs.Health(); !h.At.IsZero() || h.HeldBlobs != 0 {
			t.Errorf("half a scan is published: %+v", h)
		}
	}
	fresh.reconcile(t)
	if h := fresh.blobs.Health(); h.Repaired != 1 || h.BytesToMove != 0 || h.ShortBytes != 0 {
		t.Errorf("health %+v", h)
	}
}

// fullUntilFreed is a disk that is full until isFreed is set.
type fullUntilFreed struct {
	*disk.Store
	isFreed, hasRefused *atomic.Bool
}

func (s fullUntilFreed) Full() error {
	if s.isFreed.Load() {
		return nil
	}
	s.hasRefused.Store(true)
	return oci.ErrDiskFull
}

// TestRepairWaitsForRoomFromScan: a pass that frees a full disk during its scan also makes the missing copies.
func TestRepairWaitsForRoomFromScan(t *testing.T) {
	t.Parallel()
	var isFreed, hasRefused atomic.Bool
	names := &unsizedNames{metadata: newMetadata()}
	c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
		cfg.Names, cfg.Local = names, fullUntilFreed{cfg.Local.(*disk.Store), &isFreed, &hasRefused}
	}}, "a", "a")
	fresh := prepareLongScan(t, c, names)
	names.beforeEnd = func() {
		until(t, "a repair finds the disk full", hasRefused.Load)
		isFreed.Store(true)
	}
	fresh.reconcile(t)
	if h := fresh.blobs.Health(); h.Repaired != 1 || h.Failed != 0 {
		t.Errorf("%d repaired, %d failed", h.Repaired, h.Failed)
	}
}

// refusingDisk cannot store the blobs up to a digest.
type refusingDisk struct {
	*disk.Store
	last digest.Digest
}

func (s refusingDisk) ObtainFrom(ctx context.Context, d digest.Digest, from mesh.Sender) error {
	if d <= s.last {
		return errors.New("this blob always fails")
	}
	return s.Store.ObtainFrom(ctx, d, from)
}

// TestFailingRepairsStarveNoOthers: the repairs behind more failing ones than the queue holds get their
// turn, although each pass makes only a limited number of attempts.
func TestFailingRepairsStarveNoOthers(t *testing.T) {
	t.Parallel()
	const limit, failing = 5, 12
	contents := make([][]byte, failing+2)
	for i := range contents {
		contents[i] = bytesOf(uint64(i), 10)
	}
	ds := slices.Sorted(slices.Values(digestsOf(contents)))
	names := newMetadata()
	c := newCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
		cfg.Names, cfg.Local = names, refusingDisk{cfg.Local.(*disk.Store), ds[failing-1]}
	}}, "a", "a")
	for _, content := range contents {
		c.nodes[0].hold(t, content)
		names.want(digest.FromBytes(content), len(content))
	}
	fresh := c.nodes[1]
	for pass, want := range []struct{ failed, repaired int64 }{{2 * limit, 0}, {failing - limit, 2}} {
		if err := fresh.blobs.ReconcileWithQueueLimit(t.Context(), limit); err != nil {
			t.Fatal(err)
		}
		if h := fresh.blobs.Health(); int64(h.Failed) != want.failed || int64(h.Repaired) != want.repaired {
			t.Errorf("pass %d: %d failed and %d repaired, want %v", pass+1, h.Failed, h.Repaired, want)
		}
	}
}

// endlessNames lists blobs without end, so a scan goes on until it is cancelled.
type endlessNames struct {
	*metadata
	listed *atomic.Int64
}

func (n endlessNames) Wanted(_ digest.Digest, limit int) (page []mesh.Wanted, _ error) {
	time.Sleep(100 * time.Millisecond) // spares the CPU
	for range limit {
		page = append(page, mesh.Wanted{Digest: digest.Digest(fmt.Sprintf("sha256:%064x", n.listed.Add(1)))})
	}
	return page, nil
}

// TestQueuedGarbageListReportsProgress: a request that waits for another one's scan hears that it advances.
func TestQueuedGarbageListReportsProgress(t *testing.T) {
	t.Parallel()
	names := endlessNames{newMetadata(), new(atomic.Int64)}
	node := newCluster(t, option{config: func(cfg *mesh.BlobsConfig) { cfg.Names = names }}, "a").nodes[0]
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	requests.Go(func() { _, _ = node.blobs.Garbage(ctx, 1) })
	until(t, "the first scan runs", func() bool { return names.listed.Load() > 0 })
	var heard logBuffer
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
	r.Header.Set(progress.RequestHeader, "1")
	_, r, finish := progress.Serve(teeWriter{httptest.NewRecorder(), &heard}, r)
	defer finish(false)
	requests.Go(func() { _, _ = node.blobs.Garbage(r.Context(), 1) })
	until(t, "the second request reports progress", func() bool { return strings.Contains(heard.String(), `"progress"`) })
}
