package reconcile

import (
	"testing"
	"testing/synctest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// runPassWithQueueLimit is mustRunPass with room for only so many repairs.
func (n *fakeNode) runPassWithQueueLimit(t *testing.T, limit int) Health {
	t.Helper()
	p, err := n.newPass(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	p.repairs.limit = limit
	if err := p.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	return n.Health()
}

// TestFillIsLinear: a node that lacks many times more blobs than its queue holds copies them in one
// pass, and the next pass looks at no blob by itself.
func TestFillIsLinear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 30
		m := newFakeMesh(t, 3, "a", "a", "a")
		for i := range n {
			m.addBlob(nthDigest(i), refWanted, m.nodes[:1+i%2]...) // two ranks
		}
		fresh := m.nodes[2]
		if h := fresh.runPassWithQueueLimit(t, 3); h.Repaired != n || h.Failed != 0 || h.BytesToMove != 0 || m.listed.Load() > 3*n {
			t.Errorf("%d repaired, %d failed, %d bytes to move, %d listed", h.Repaired, h.Failed, h.BytesToMove, m.listed.Load())
		}
		m.sized.Store(0)
		if h := fresh.mustRunPass(); h.HeldBlobs != n || h.HeldBytes != n*blobSize || m.sized.Load() != 0 || fresh.stats.Load() != 0 {
			t.Errorf("after %d sizes and %d files were looked up: %+v", m.sized.Load(), fresh.stats.Load(), h)
		}
	})
}

// prepareLongScan returns a node whose scan takes two batches, and which lacks one blob of the first.
func prepareLongScan(t *testing.T) *fakeNode {
	m := newFakeMesh(t, 2, "a", "a")
	m.addBlob(nthDigest(0), refWanted, m.nodes[0])
	for i := range peers.MaxHoldingsDigests + 10 {
		m.addBlob(nthDigest(1+i), refWanted, m.nodes[1])
	}
	return m.nodes[1]
}

// TestRepairBeginsDuringScan: a copy that the first batch of a long scan asks for is made before the scan ends.
func TestRepairBeginsDuringScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fresh := prepareLongScan(t)
		fresh.mesh.beforeEnd = func() {
			synctest.Wait()
			if made := fresh.self.Stats.Snapshot().Repaired; made != 1 {
				t.Errorf("%d copies were made during the scan", made)
			}
			if h := fresh.Health(); !h.At.IsZero() || h.HeldBlobs != 0 {
				t.Errorf("half a scan is published: %+v", h)
			}
		}
		if h := fresh.mustRunPass(); h.Repaired != 1 || h.BytesToMove != 0 || h.ShortBytes != 0 {
			t.Errorf("health %+v", h)
		}
	})
}

// TestRepairWaitsForRoomFromScan: a pass that frees a full disk during its scan also makes the missing copies.
func TestRepairWaitsForRoomFromScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fresh := prepareLongScan(t)
		fresh.isFull.Store(true)
		fresh.mesh.beforeEnd = func() {
			synctest.Wait() // the early repair has found the disk full
			fresh.isFull.Store(false)
		}
		if h := fresh.mustRunPass(); h.Repaired != 1 || h.Failed != 0 {
			t.Errorf("%d repaired, %d failed", h.Repaired, h.Failed)
		}
	})
}

// TestFailingRepairsStarveNoOthers: the repairs behind more failing ones than the queue holds get their
// turn, although each pass makes only a limited number of attempts.
func TestFailingRepairsStarveNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, failing = 5, 12
		m := newFakeMesh(t, 2, "a", "a")
		for i := range failing + 2 {
			m.addBlob(nthDigest(i), refWanted, m.nodes[0])
		}
		fresh := m.nodes[1]
		fresh.failsUpTo = nthDigest(failing - 1)
		for pass, want := range []struct{ failed, repaired int64 }{{2 * limit, 0}, {failing - limit, 2}} {
			if h := fresh.runPassWithQueueLimit(t, limit); h.Failed != want.failed || h.Repaired != want.repaired {
				t.Errorf("pass %d: %d failed and %d repaired, want %v", pass+1, h.Failed, h.Repaired, want)
			}
		}
	})
}
