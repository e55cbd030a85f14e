package mesh

import (
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// TestEstimateOnSlowLink: while no copy is done, the time to go grows.
func TestEstimateOnSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		p := &reconcilePass{reconciler: b.reconciler, repairStart: time.Now(), initialBytesToMove: 10_000, health: Health{BytesToMove: 10_000}}
		b.reconciler.report.setRepairingPass(p)
		time.Sleep(time.Second)
		p.updateHealth(func(h *Health) { h.BytesToMove -= 1000 })
		if h := b.Health(); h.Pace != 1000 || h.TimeToGo != 9*time.Second {
			t.Errorf("%d bytes a second, %v to go", h.Pace, h.TimeToGo)
		}
		time.Sleep(9 * time.Second)
		if h := b.Health(); h.Pace != 100 || h.TimeToGo != 90*time.Second {
			t.Errorf("after nine seconds without a copy: %d bytes a second, %v to go", h.Pace, h.TimeToGo)
		}
		b.Close()
	})
}

// TestPartsThatArrived: what is here of a blob that is being copied is not missing, and
// counts for the pace.
func TestPartsThatArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := receiver(t, 0)
		d := digest.FromString("x")
		dl := b.newDownload(d, true)
		dl.isRepair, dl.size = true, 10_000
		p := &reconcilePass{reconciler: b.reconciler, repairStart: time.Now(), initialBytesToMove: 20_000, health: Health{BytesToMove: 20_000}, incoming: map[digest.Digest]repairTask{d: {digest: d}}}
		b.reconciler.report.setRepairingPass(p)
		y := dl.trackSource(sameZoneBody{io.NopCloser(strings.NewReader(strings.Repeat("x", 10_000)))}, "near")
		for range 5 {
			if _, err := io.ReadFull(y, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if h := b.Health(); h.BytesToMove != 15_000 || h.Pace != 1000 || h.TimeToGo != 15*time.Second {
			t.Errorf("%d bytes to move at %d a second, %v to go", h.BytesToMove, h.Pace, h.TimeToGo)
		}
		if list := b.Transfers(); len(list) != 1 || list[0].Rate != 1000 {
			t.Errorf("transfers %+v", list)
		}
		_ = y.Close()
		b.Close()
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

// emptyDisk holds no blob.
type emptyDisk struct{ downloader }

func (emptyDisk) Has(digest.Digest) bool { return false }

// TestRetryWithRoom: blobs that did not fit are tried again once all of them do, but not again
// and again.
func TestRetryWithRoom(t *testing.T) {
	b := &Blobs{local: emptyDisk{}}
	b.reconciler = newReconciler(b, BlobsConfig{})
	b.reconciler.failures.recordResult(digest.FromString("elsewhere"), 1000, oci.ErrUnavailable)
	for _, step := range []struct {
		free         int64
		due, failing int
	}{{150, 0, 3}, {200, 1, 1}, {200, 0, 3}} {
		b.reconciler.failures.recordResult(digest.FromString("a"), 100, oci.ErrDiskFull)
		b.reconciler.failures.recordResult(digest.FromString("b"), 100, oci.ErrDiskFull)
		b.RetryWithRoom(func(bytes int64) bool { return bytes <= step.free })
		if len(b.reconciler.passDue) != step.due || len(b.Failures()) != step.failing {
			t.Fatalf("%+v: %d passes are due, failures: %v", step, len(b.reconciler.passDue), b.Failures())
		}
		for range step.due {
			<-b.reconciler.passDue
		}
	}
}
