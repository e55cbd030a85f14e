package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

// hugeSize does not fit into an int64.
const hugeSize = "99999999999999999999"

func TestSweepRemovesAPartForEachReasonAlone(t *testing.T) {
	const ttl, window = 48 * time.Hour, partialRetryWindow
	for _, row := range []struct {
		name, list       string
		age, uptime      time.Duration
		isFull, isStored bool
		newer            int
		wantLeft         string
	}{
		{name: "at its TTL", age: ttl, uptime: ttl, wantLeft: "blob"},
		{name: "beyond its TTL", age: ttl + time.Second, uptime: time.Hour + 1},
		{name: "soon after a start", age: ttl + time.Second, uptime: time.Hour, wantLeft: "blob"},
		{name: "on a full disk", age: window + time.Second, isFull: true},
		{name: "recent, on a full disk", age: window, isFull: true, wantLeft: "blob"},
		{name: "listed, on a full disk", list: "blob", age: window + time.Second, isFull: true, wantLeft: "blob"},
		{name: "stored", isStored: true},
		{name: "among the most parts", age: time.Second, newer: maxIdlePartials - 1, wantLeft: "blob"},
		{name: "among more", age: time.Second, newer: maxIdlePartials},
	} {
		runFakeDisk(t, row.name, Config{PartialTTL: ttl, UploadTTL: time.Hour}, func(t *testing.T, d *fakeDisk) {
			if row.isStored {
				must(t, d.Put(t.Context(), digest.FromString("blob"), 4, strings.NewReader("blob")))
			}
			d.keepNamed(row.list)
			d.addPart("blob", 1, row.age)
			for i := range row.newer {
				d.addPart(fmt.Sprint(i), 0, 0)
			}
			d.openedAt = time.Now().Add(-row.uptime)

			d.sweepPartials(time.Now(), row.isFull)

			d.wantLeft("blob", row.wantLeft)
			if got := len(d.listIdlePartials()); got < row.newer {
				t.Errorf("%d parts are left, want all %d newer ones", got, row.newer)
			}
		})
	}
}

func TestPartOfARunningDownloadNeverGivesWay(t *testing.T) {
	runFakeDisk(t, "also if it was idle when it was listed", Config{}, func(t *testing.T, d *fakeDisk) {
		blob, idle := d.addPart("blob", block, time.Hour), d.addPart("idle", 2*block, 0)
		d.addPartialFile("journal", journalSuffix, block, 0)
		listed := d.listIdlePartials()[0]
		d.addFill("blob", 100).received = 7
		d.addFill("sparse", 100).presentBytes.Store(9)

		if d.removePartial(listed) || d.sumRemovablePartials() != 0 {
			t.Error("the part of a running download gives way, want it kept")
		}
		want := map[digest.Digest]int64{blob: 7, idle: 2 * block, digest.FromString("sparse"): 9}
		if got := d.PartialSizes(); !maps.Equal(got, want) {
			t.Errorf("the parts have the sizes %v, want %v", got, want)
		}
	})
}

func TestResumptionUsesOnePartAndDeletesOnlyItsRivals(t *testing.T) {
	runFakeDisk(t, "of the same blob", Config{}, func(t *testing.T, d *fakeDisk) {
		files := map[string]bool{ // whether each stays
			d.addPartialFile("blob", "0-a", 0, time.Hour):             false,
			d.addPartialFile("blob", "0"+hugeSize+"-a", 2, time.Hour): false,
			d.addPartialFile("blob", "100-a", 0, time.Hour):           false,
			d.addPartialFile("blob", "100-b", 1, time.Hour):           true,
			d.addPartialFile("blob", "100-c", 20, time.Hour):          false,
			d.addPartialFile("blob", "+x-a", 30, time.Hour):           false,
			d.addPartialFile("blob", journalSuffix, 5, time.Hour):     true,
			d.addPartialFile("other", "100-a", 5, time.Hour):          true,
		}
		blob := digest.FromString("blob")
		w := &hashingWriter{hash: digest.SHA256.Hash()}

		resumed := d.resumePartial(t.Context(), blob, w)
		if resumed == nil || resumed.blobSize != 100 || resumed.isSparse || w.size != 1 || digest.NewDigest(digest.SHA256, w.hash) != digest.FromBytes([]byte{1}) {
			t.Fatalf("resumed %+v at %d, want the hashed byte of the first usable part", resumed, w.size)
		}
		defer w.file.Close()
		for path, wantKept := range files {
			if _, err := os.Stat(path); (err == nil) != wantKept {
				t.Errorf("%s gives %v, want it kept: %t", path, err, wantKept)
			}
		}
		if info, err := w.file.Stat(); err != nil || !info.ModTime().Equal(time.Now()) {
			t.Errorf("the resumed file is %v, %v; want it marked as used", info, err)
		}
	})
	runFakeDisk(t, "and none if its caller has left", Config{}, func(t *testing.T, d *fakeDisk) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		d.addPartialFile("blob", fmt.Sprint(4*largeChunkSize, "-a"), 2*largeChunkSize, 0)
		w := &hashingWriter{hash: digest.SHA256.Hash()}

		resumed := d.resumePartial(ctx, digest.FromString("blob"), w)

		if resumed != nil || w.size != 0 || digest.NewDigest(digest.SHA256, w.hash) != digest.FromString("") {
			t.Errorf("resumed %+v at %d, want an untouched writer", resumed, w.size)
		}
		d.wantLeft("blob", "blob")
		wantNoOpenFiles(t, d.Store)
	})
}

func TestPartThatCannotBeRemovedFreesNothing(t *testing.T) {
	runFakeDisk(t, "although it is unwanted", Config{}, func(t *testing.T, d *fakeDisk) {
		d.keepNamed("other")
		path := d.addPartialFile("blob", "100-a", 0, 0)
		must(t, os.Remove(path))
		must(t, os.MkdirAll(filepath.Join(path, "content"), 0o700))
		must(t, os.Chtimes(path, time.Time{}, time.Now().Add(-time.Hour)))

		if freed := d.removeUnwantedPartials(); freed != 0 || d.removePartial(d.listIdlePartials()[0]) {
			t.Errorf("a part that stays counts as removed, with %d bytes; want none", freed)
		}
	})
}

func TestStartTrimsOnlyZerosThatAPowerCutMayHaveLeft(t *testing.T) {
	runFakeDisk(t, "of parts without gaps", Config{}, func(t *testing.T, d *fakeDisk) {
		must(t, os.WriteFile(d.fillsDir+partialPrefix+"stray-file", nil, 0o600))
		defer wantNoOpenFiles(t, d.Store)
		for _, row := range []struct {
			suffix          string
			zeros, wantSize int64
		}{
			{"100-few", minLostTail - 1, minLostTail},
			{"100-enough", minLostTail, 1},
			{"100-whole", 99, 1},
			{"100-sparse", 100, 101},
			{"9999999-buffers", 2*smallBufferSize + 1, 1},
			{hugeSize + "-invalid", 50, 51},
			{journalSuffix, 50, 51},
		} {
			path := d.addPartialFile("blob", row.suffix, 1, 0)
			must(t, os.Truncate(path, 1+row.zeros))
			d.trimPartials()
			if info, err := os.Stat(path); err != nil || info.Size() != row.wantSize {
				t.Errorf("%s is %v, %v; want %d bytes", row.suffix, info, err, row.wantSize)
			}
		}
	})
}

func TestOnlyAValidRangeTableCounts(t *testing.T) {
	const size = 100
	withTable := func(ranges ...oci.ByteRange) []byte { return append(make([]byte, block), encodeRangeTable(ranges)...) }
	damaged := withTable(oci.ByteRange{End: 10})
	damaged[block+15]++
	for _, row := range []struct {
		name string
		file []byte
		want oci.RangeSet
	}{
		{"no table", make([]byte, 10), oci.RangeSet{{End: 10}}},
		{"the whole blob", make([]byte, size), oci.RangeSet{{End: size - 1}}},
		{"a table of the whole blob", withTable(oci.ByteRange{End: size}), oci.RangeSet{{End: size - 1}}},
		{"two ranges", withTable(oci.ByteRange{End: 10}, oci.ByteRange{Start: 50, End: size}), oci.RangeSet{{End: 10}, {Start: 50, End: size}}},
		{"a range beyond the blob", withTable(oci.ByteRange{End: 60}, oci.ByteRange{Start: 90, End: size + 1}), nil},
		{"a reversed range", withTable(oci.ByteRange{End: 10}, oci.ByteRange{Start: 21, End: 20}), nil},
		{"a wrong checksum", damaged, nil},
		{"a table that is cut", withTable(oci.ByteRange{End: 10})[:2*block-1], nil},
	} {
		if got := readPresentRanges(bytes.NewReader(row.file), int64(len(row.file)), size); !slices.Equal(got, row.want) {
			t.Errorf("%s: the file has %v, want %v", row.name, got, row.want)
		}
	}
	for blobSize, want := range map[int64]int64{1: block, block: block, block + 1: 2 * block} {
		if got := rangeTableOffset(blobSize); got != want {
			t.Errorf("the table of a blob of %d bytes is at %d, want %d", blobSize, got, want)
		}
	}
}

func TestRangeTableListsOnlySyncedBytes(t *testing.T) {
	for _, row := range []struct {
		name        string
		isResumable bool
		syncErr     error
		wantSize    int64 // -1 if the file must be gone
	}{
		{"a part", true, nil, 2 * block},
		{"a failed sync", true, errDied, -1},
		{"a file that cannot resume", false, nil, 0},
	} {
		file, err := os.CreateTemp(t.TempDir(), "")
		must(t, err)
		f := &fill{file: file, size: 100, resumable: row.isResumable, present: oci.RangeSet{{End: 10}}}
		s := &Store{}
		s.sys.syncFile = func(synced *os.File) error {
			if size := allocatedSize(synced.Name()); size > 0 {
				t.Errorf("%s has %d bytes at its sync, want the table written after it", row.name, size)
			}
			f.present = oci.RangeSet{{End: 20}}
			return row.syncErr
		}

		err = s.saveRangeTable(f)

		size := int64(-1)
		if info, err := os.Stat(file.Name()); err == nil {
			size = info.Size()
		}
		if listed := readRangeTable(file, 100).Len(); !errors.Is(err, row.syncErr) || size != row.wantSize || (size > 0 && listed != 10) {
			t.Errorf("%s: %v, a file of %d bytes that lists %d; want %v, %d and the 10 from before the sync", row.name, err, size, listed, row.syncErr, row.wantSize)
		}
		must(t, file.Close())
	}
}

func TestCheckpointsRunOneAtATimeAndNoFailureIsLost(t *testing.T) {
	runFakeDisk(t, "of one file", Config{}, func(t *testing.T, d *fakeDisk) {
		file, err := os.Open(d.addPartialFile("blob", "100-a", 1, 0))
		must(t, err)
		defer file.Close()
		w := &hashingWriter{file: file}
		var syncs atomic.Int64
		results := make(chan error, 1)
		start := func(when string, want error, wantSyncs int64) {
			t.Helper()
			err := w.startBackgroundSync(func() error {
				syncs.Add(1)
				return <-results
			})
			synctest.Wait()
			if !errors.Is(err, want) || syncs.Load() != wantSyncs {
				t.Errorf("%s: %v after %d syncs, want %v after %d", when, err, syncs.Load(), want, wantSyncs)
			}
		}
		finish := func(err error) {
			results <- err
			synctest.Wait()
		}

		start("at first", nil, 1)
		start("during a sync", nil, 1)
		finish(nil)
		start("after it", nil, 2)
		d.wantLeft("blob", "blob")
		finish(errDied)
		start("after a failure", errDied, 2)
		d.wantLeft("blob", "")
		must(t, w.waitForBackgroundSync())
	})
}

func TestStartKeepsOnlyPartsAndDerivedFiles(t *testing.T) {
	runFakeDisk(t, "of the last process", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addPart("blob", 1, time.Hour)
		must(t, os.MkdirAll(d.fillsDir+derivedDirName, 0o700))
		must(t, os.Mkdir(d.fillsDir+"other", 0o700))
		must(t, os.WriteFile(d.fillsDir+fillPrefix+"1", nil, 0o600))
		if parts := d.listIdlePartials(); len(parts) != 1 {
			t.Errorf("%d files count as parts, want one", len(parts))
		}

		must(t, d.removeTempFiles())

		entries, err := os.ReadDir(d.fillsDir)
		if err != nil || len(entries) != 2 || entries[0].Name() != derivedDirName {
			t.Errorf("%v are left, %v; want the derived files and the part", entries, err)
		}
		d.wantLeft("blob", "blob")

		must(t, os.Remove(d.fillsDir+derivedDirName))
		must(t, os.WriteFile(d.fillsDir+derivedDirName, nil, 0o600))
		must(t, d.removeTempFiles())
		wantFiles(t, d.Store, 1)
	})
}

func TestPartResumesWithWhatItsDownloadHad(t *testing.T) {
	const size = minResumableSize
	for name, row := range map[string]struct {
		isSparse      bool
		present, want oci.RangeSet
	}{
		"with gaps":      {true, oci.RangeSet{{End: 10}, {Start: 20, End: 30}}, oci.RangeSet{{End: 10}, {Start: 20, End: 30}}},
		"the whole blob": {false, nil, oci.RangeSet{{End: size - 1}}},
	} {
		runFakeDisk(t, name, Config{}, func(t *testing.T, d *fakeDisk) {
			f := &fill{digest: digest.FromString("blob"), size: size, resumable: true, isSparse: row.isSparse, present: row.present}
			var err error
			f.file, err = d.createFillFile(f, size)
			must(t, err)
			must(t, f.file.Truncate(size))
			d.keepOrRemovePartial(f, oci.ErrUnavailable)
			must(t, f.file.Close())

			w := &hashingWriter{hash: digest.SHA256.Hash()}
			got := d.resumePartial(t.Context(), f.digest, w)
			if got == nil || got.blobSize != size || got.isSparse != row.isSparse || !slices.Equal(got.present, row.want) {
				t.Fatalf("resumed %+v, want %v of %d bytes", got, row.want, size)
			}
			must(t, w.file.Close())
		})
	}
}

// The sweep could delete such a file under its download.
func TestPartThatCannotBeMarkedAsUsedIsNotResumed(t *testing.T) {
	dir := t.TempDir()
	s := newStore(t, Config{Dir: t.TempDir()})
	must(t, os.WriteFile(filepath.Join(dir, "part"), []byte{1}, 0o600))

	disktrace.ExpectFailure(t, dir, "touch part", func() error {
		_, err := s.openPartial(t.Context(), filepath.Join(dir, "part"), 100, &hashingWriter{hash: digest.SHA256.Hash()})
		return err
	})
}
