package mesh_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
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
	if n.listed.Add(int64(len(page))); len(page) == 0 && n.beforeEnd != nil {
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
