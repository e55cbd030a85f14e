package reconcile

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// A blob that one of its two homes lacks is merely moving only if a live former owner has a copy.
func TestOnlyALiveCopyMakesUpForAHomeThatLacksOne(t *testing.T) {
	for name, row := range map[string]struct {
		state           ring.CopyState // at the former owner
		isDown, isShort bool
	}{
		"has a copy":               {state: ring.CopyHeld},
		"has a copy, but is down":  {state: ring.CopyHeld, isDown: true, isShort: true},
		"has no copy":              {state: ring.CopyMissing, isShort: true},
		"has no copy, and is full": {state: ring.CopyRefused, isShort: true},
	} {
		m := newFakeMesh(t, 2, "a", "a", "a")
		v := &blobState{digest: nthDigest(1), held: true}
		homes := m.Ring().Owners(v.digest)
		former := slices.IndexFunc(m.members, func(n ring.Node) bool { return !peers.ContainsNode(homes, n.ID) })
		m.mu.Lock()
		m.members[former].Down = row.isDown
		m.mu.Unlock()

		p := &pass{Reconciler: m.node(homes[0].ID).Reconciler, ring: m.Ring()}
		p.placeBlob(v)
		p.recordAnswer(v, m.members[former].ID, row.state)

		if got := p.isShort(v); got != row.isShort {
			t.Errorf("the former owner %s, and the blob is short: %t, want %t", name, got, row.isShort)
		}
	}
}

// TestEstimateOnSlowLink: while no copy is done, the time to go grows.
func TestEstimateOnSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeMesh(t, 1, "a").nodes[0]
		p := &pass{Reconciler: n.Reconciler, repairStart: time.Now(), initialBytesToMove: 10_000, health: Health{BytesToMove: 10_000}}
		n.report.setRepairingPass(p)
		time.Sleep(time.Second)
		p.updateHealth(func(h *Health) { h.BytesToMove -= 1000 })
		if h := n.Health(); h.Pace != 1000 || h.TimeToGo != 9*time.Second {
			t.Errorf("%d bytes a second, %v to go", h.Pace, h.TimeToGo)
		}
		time.Sleep(9 * time.Second)
		if h := n.Health(); h.Pace != 100 || h.TimeToGo != 90*time.Second {
			t.Errorf("after nine seconds without a copy: %d bytes a second, %v to go", h.Pace, h.TimeToGo)
		}
	})
}

// TestPartsThatArrived: what is here of a blob that is being copied is not missing, and
// counts for the pace.
func TestPartsThatArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeMesh(t, 1, "a").nodes[0]
		d := digest.FromString("x")
		p := &pass{Reconciler: n.Reconciler, repairStart: time.Now(), initialBytesToMove: 20_000, health: Health{BytesToMove: 20_000}, incoming: map[digest.Digest]repairTask{d: {digest: d}}}
		n.report.setRepairingPass(p)
		time.Sleep(5 * time.Second)
		n.transfers = []Transfer{{Digest: d, Received: 5000, Size: 10_000}}
		if h := n.Health(); h.BytesToMove != 15_000 || h.Pace != 1000 || h.TimeToGo != 15*time.Second {
			t.Errorf("%d bytes to move at %d a second, %v to go", h.BytesToMove, h.Pace, h.TimeToGo)
		}
	})
}

// TestFailures: a node remembers a bounded number of failures, the latest, in one line each,
// until a copy is made or not wanted any more.
func TestFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f failureLog
		of := func(i int) digest.Digest { return digest.FromString(strconv.Itoa(i)) }
		for i := range maxFailures + 8 {
			f.recordResult(of(i), 0, oci.ErrDiskFull.Wrap(errors.New("/a/path")))
			time.Sleep(time.Second)
		}
		f.recordResult(of(20), 0, errors.New("\x1b[2J"+strings.Repeat("é", maxReasonLen)))
		list := f.sorted()
		if len(list) != maxFailures || list[0].Digest != of(20) || list[1].Why != "not enough free disk space above the reserve for metadata" || list[len(list)-1].Digest != of(8) {
			t.Errorf("%d failures: %+v", len(list), list)
		}
		if why := list[0].Why; !utf8.ValidString(why) || len(why) > maxReasonLen+3 || strings.ContainsRune(why, 0x1b) {
			t.Errorf("reason %q", why)
		}
		f.recordResult(of(20), 0, nil)
		f.retainOnly(map[digest.Digest]repairTask{of(20): {digest: of(20)}, of(30): {digest: of(30)}})
		if list := f.sorted(); len(list) != 1 || list[0].Digest != of(30) {
			t.Errorf("left: %+v", list)
		}
	})
}

// TestRetryWithRoom: blobs that did not fit are tried again once all of them do, but not again
// and again.
func TestRetryWithRoom(t *testing.T) {
	n := newFakeMesh(t, 1, "a").nodes[0]
	<-n.Due() // for the first membership
	n.failures.recordResult(digest.FromString("elsewhere"), 1000, oci.ErrUnavailable)
	for _, step := range []struct {
		free         int64
		due, failing int
	}{{150, 0, 3}, {200, 1, 1}, {200, 0, 3}} {
		n.failures.recordResult(digest.FromString("a"), 100, oci.ErrDiskFull)
		n.failures.recordResult(digest.FromString("b"), 100, oci.ErrDiskFull)
		n.RetryWithRoom(func(bytes int64) bool { return bytes <= step.free })
		if len(n.passDue) != step.due || len(n.ListFailures()) != step.failing {
			t.Fatalf("%+v: %d passes are due, failures: %v", step, len(n.passDue), n.ListFailures())
		}
		for range step.due {
			<-n.passDue
		}
	}
}

func TestEachConditionOfAHandover(t *testing.T) {
	owners := []ring.Node{{ID: "first"}, {ID: "second"}}
	one := []string{"first"}
	both := []string{"first", "second"}
	inBucket := ring.Placement{BucketZones: []string{"a"}}
	n := newFakeMesh(t, 1, "a").nodes[0]
	for name, row := range map[string]struct {
		blob                  blobState
		ownsBlobs, isAbsent   bool
		whenOut, whenDraining bool
	}{
		"a blob that an owner lacks":   {blob: blobState{refState: refWanted, holders: one}, whenOut: true, whenDraining: true},
		"the same on an owner":         {blob: blobState{refState: refWanted, holders: one}, ownsBlobs: true},
		"the same without a copy":      {blob: blobState{refState: refWanted, holders: one}, isAbsent: true},
		"a blob that all owners have":  {blob: blobState{refState: refWanted, holders: both}},
		"the same, but pinned here":    {blob: blobState{refState: refWanted, holders: both, isOwnedOnlyForPin: true}, whenOut: true, whenDraining: true},
		"an unconfirmed bucket copy":   {blob: blobState{refState: refWanted, holders: both, placement: inBucket}, whenDraining: true},
		"a confirmed bucket copy":      {blob: blobState{refState: refWanted, holders: both, placement: inBucket, isConfirmedInBucket: true}},
		"the last mirrored copy":       {blob: blobState{refState: refCached}, whenDraining: true},
		"one of two mirrored copies":   {blob: blobState{refState: refCached, holders: one}},
		"a mirrored blob in a bucket":  {blob: blobState{refState: refCached, isConfirmedInBucket: true}},
		"the only copy of a push":      {blob: blobState{refState: refNone, lastUsed: time.Now()}, whenOut: true, whenDraining: true},
		"a push that one owner has":    {blob: blobState{refState: refNone, lastUsed: time.Now(), holders: one}},
		"a push that a non-owner has":  {blob: blobState{refState: refNone, lastUsed: time.Now(), holders: []string{"third"}}, whenOut: true, whenDraining: true},
		"the only copy of old garbage": {blob: blobState{refState: refNone}},
	} {
		for isDraining, want := range map[bool]bool{false: row.whenOut, true: row.whenDraining} {
			p := &pass{Reconciler: n.Reconciler, ownsBlobs: row.ownsBlobs, health: Health{Leaves: isDraining}}
			v := row.blob
			v.held = !row.isAbsent
			v.owners = owners

			if got := p.needsHandover(&v); got != want {
				t.Errorf("%s, draining: %t: needs a handover: %t, want %t", name, isDraining, got, want)
			}
		}
	}
}
