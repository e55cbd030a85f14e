package disk

import (
	"bytes"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (c *card) putNew(t *testing.T, size int) error {
	b, d := content(size)
	return c.Put(t.Context(), d, int64(size), bytes.NewReader(b))
}

// leavePart interrupts the download of a new blob after 1 MiB, and dates its file.
func (c *card) leavePart(t *testing.T, size int, age time.Duration) digest.Digest {
	t.Helper()
	b, d := content(size)
	wantErr(t, c.ObtainFrom(t.Context(), d, &link{blob: b, left: mib}), oci.ErrUnavailable)
	for _, p := range c.listIdlePartials() {
		if p.digest == d {
			must(t, os.Chtimes(c.fillsDir+p.Name(), time.Time{}, time.Now().Add(-age)))
		}
	}
	return d
}

func TestPartsGiveWayByWhoWantsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 5 * mib}, 1)
		listed, withdrawn, ofClient := c.leavePart(t, mib+1, time.Hour), c.leavePart(t, mib+2, 0), c.leavePart(t, mib+3, 0)
		c.KeepPartials(map[digest.Digest]bool{listed: true, withdrawn: true})
		c.KeepPartials(map[digest.Digest]bool{listed: true})
		if room, _ := c.Room(); room != 2*mib || c.MeasureCache(t.Context()) != mib {
			t.Errorf("the room is %d, want the free MiB and the withdrawn part, beside 1 MiB of cache", room)
		}

		must(t, c.putNew(t, 2*mib))
		c.wantCached(t, 1)
		must(t, c.putNew(t, mib-1))
		c.wantCached(t, 0)
		wantErr(t, c.putNew(t, mib/2), oci.ErrDiskFull)
		c.Sweep(time.Now())

		if parts := c.PartialSizes(); len(parts) != 2 || parts[listed] == 0 || parts[ofClient] == 0 {
			t.Errorf("the parts are %v, want that of the list and that of the client", parts)
		}
	})
}

func TestDerivedFilesAndCachedBlobsGiveWayByLastUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 4 * mib}, 4)
		touch := func(blobs []digest.Digest) {
			advance(time.Minute)
			for _, d := range blobs {
				c.Touch(d)
			}
			advance(time.Minute)
		}
		blobs := c.cached
		touch(blobs)
		_, err := c.SaveDerived(t.Context(), [32]byte{1}, bytes.NewReader(make([]byte, mib/4)), mib/4)
		must(t, err)
		c.wantCached(t, 3)
		touch(blobs[2:])

		must(t, c.putNew(t, mib-10))
		c.wantCached(t, 2)
		wantDerived(t, c.Store, 1)

		must(t, c.putNew(t, mib-11))
		c.wantCached(t, 1)
		wantDerived(t, c.Store)
	})
}

func TestScratchDisplacesAQuarterOfTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 8 * mib}, 8)
		if !c.FitsScratch(t.Context(), 2*mib) || c.FitsScratch(t.Context(), 4*mib) {
			t.Error("want room for 2 MiB of scratch files, and none for 4 MiB")
		}
		c.wantCached(t, 8)

		f, err := c.Scratch(t.Context(), zeros(2*mib), 2*mib)
		must(t, err)
		must(t, f.Close())
		_, err = c.Scratch(t.Context(), zeros(4*mib), 4*mib)
		wantErr(t, err, oci.ErrDiskFull)
		c.wantCached(t, 6)
	})
}

func TestPartStaysIfAnIdleUploadAloneMakesTheRoom(t *testing.T) {
	for missing, wantLeft := range map[int64]string{1: "idle", block + 1: "stale", 2 * block: "stale"} {
		runFakeDisk(t, fmt.Sprint(missing, " bytes"), Config{}, func(t *testing.T, d *fakeDisk) {
			d.addPart("stale", block, time.Hour)
			d.addUpload("idle", 2*block, idleUploadDelay)
			d.setFree(100)

			if !d.loop.removeIdleFilesFor(100 + missing) {
				t.Error("no file gives way, want one to")
			}
			d.wantLeft("stale idle", wantLeft)
		})
	}
}

func TestScratchFileThatFitsEvictsNothingForTheFloor(t *testing.T) {
	runFakeDisk(t, "to the last byte", Config{MinFree: 5}, func(t *testing.T, d *fakeDisk) {
		d.setFree(10)
		d.startLoop()

		d.makeRoomForScratch(t.Context(), 10)

		d.wantGoals()
	})
}
