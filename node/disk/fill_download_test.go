package disk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// scriptedLink is a link whose first calls fail with errs.
type scriptedLink struct {
	link
	errs []error
}

func (l *scriptedLink) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	if n := len(l.asked); n < len(l.errs) && l.errs[n] != nil {
		l.asked = append(l.asked, off)
		return nil, 0, l.errs[n]
	}
	return l.link.Next(ctx, off)
}

func TestPartIsGivenUpOnlyIfNoSourceCanContinueIt(t *testing.T) {
	const size, present = 64 * block, 48 * block
	blob := bytes.Repeat([]byte{1}, size)
	other := slices.Concat(blob[1:], []byte{2})
	for _, row := range []struct {
		name      string
		partOf    int // the size of the blob according to the part, or 0 without one
		sent      []byte
		left      int
		errs      []error
		free      int64
		want      error
		wantAsked []int64
		wantLied  int
		wantPart  bool
	}{
		{name: "room for the rest", partOf: size, free: size - present, wantAsked: []int64{present}},
		{name: "too little", partOf: size, free: size - present - 1, want: oci.ErrDiskFull, wantAsked: []int64{present}, wantPart: true},
		{name: "a broken link", partOf: size, errs: []error{oci.ErrUnavailable}, want: oci.ErrUnavailable, wantAsked: []int64{present}, wantPart: true},
		// The part that was given up stays until the next Sweep.
		{name: "a younger source", partOf: size, errs: []error{oci.ErrBlobUnknown}, wantAsked: []int64{present, 0}, wantPart: true},
		{name: "another size", partOf: size + 1, wantAsked: []int64{present, 0}},
		{name: "no source at all", errs: []error{oci.ErrBlobUnknown}, want: oci.ErrBlobUnknown, wantAsked: []int64{0}},
		{
			name: "a source that goes later", partOf: size, left: 1, errs: []error{nil, oci.ErrBlobUnknown},
			want: oci.ErrBlobUnknown, wantAsked: []int64{present, present + 1}, wantPart: true,
		},
		{name: "wrong bytes after a part", partOf: size, sent: other, want: oci.ErrDigestInvalid, wantAsked: []int64{present}},
		{name: "wrong bytes after a restart", partOf: size + 1, sent: other, want: oci.ErrDigestInvalid, wantAsked: []int64{present, 0}, wantLied: 1},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			if row.partOf > 0 {
				path := d.fillsDir + partialPrefixOf(digest.FromBytes(blob)) + fmt.Sprint(row.partOf, "-x")
				must(t, os.WriteFile(path, blob[:present], 0o600))
			}
			if row.free > 0 {
				d.setFree(row.free)
			}
			src := &scriptedLink{link{blob: blob, left: cmp.Or(row.left, 2*size)}, row.errs}
			if row.sent != nil {
				src.blob = row.sent
			}

			err := d.ObtainFrom(t.Context(), digest.FromBytes(blob), src)

			if !errors.Is(err, row.want) || !slices.Equal(src.asked, row.wantAsked) || src.lied != row.wantLied {
				t.Errorf("got %v after requests at %v, with %d lies; want %v, %v and %d", err, src.asked, src.lied, row.want, row.wantAsked, row.wantLied)
			}
			if parts := d.listIdlePartials(); (len(parts) > 0) != row.wantPart || d.Has(digest.FromBytes(blob)) != (row.want == nil) {
				t.Errorf("%d parts are left, want one: %t, and the blob only after a success", len(parts), row.wantPart)
			}
			if n := d.Stats().SourcesLied; (n == 1) != (row.want == oci.ErrDigestInvalid) {
				t.Errorf("%d downloads count as wrong after %v, want one for each wrong digest", n, err)
			}
			synctest.Wait()
			wantNoOpenFiles(t, d.Store)
		})
	}
}

func TestJournalOutlastsOnlyAFailureThatItHasNotCaused(t *testing.T) {
	for _, row := range []struct {
		name             string
		err              error
		hasLied, isEmpty bool
		wantKept         bool
	}{
		{name: "a broken link", err: oci.ErrUnavailable, wantKept: true},
		{name: "a success"},
		{name: "a full disk", err: oci.ErrDiskFull},
		{name: "a lie", err: oci.ErrUnavailable, hasLied: true},
		{name: "no content", err: oci.ErrUnavailable, isEmpty: true},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			f := d.addFill("blob", 0)
			f.hasLyingSource = row.hasLied
			side, _, err := d.addJournal(f.digest)
			must(t, err)
			if !row.isEmpty {
				must(t, side.Append(t.Context(), []byte("a")))
			}
			syncs := 0
			d.sys.syncFile = func(*os.File) error {
				syncs++
				return nil
			}

			d.closeJournal(f, row.err)
			side.Clear()
			side.revoke()

			if _, err := os.Stat(side.path); (err == nil) != row.wantKept || (syncs == 1) != row.wantKept {
				t.Errorf("the file gives %v after %d syncs, want it synced and kept: %t", err, syncs, row.wantKept)
			}
			_, reopenErr := d.Journal(f.digest)
			if err := side.Append(t.Context(), []byte("b")); !errors.Is(err, fs.ErrClosed) || reopenErr == nil {
				t.Errorf("afterwards an append gives %v and a new journal %v, want both refused", err, reopenErr)
			}
			wantNoOpenFiles(t, d.Store)
		})
	}
}

func TestJournalIsCutAtItsFirstDamagedBlock(t *testing.T) {
	b, _ := content(2*sidePayloadSize + 1)
	for _, row := range []struct{ fileSize, wantSize, wantFileSize int64 }{
		{2*block + 5, 2*sidePayloadSize + 1, 2*block + 5},
		{2*block + 4, 2 * sidePayloadSize, 2 * block},
		{2 * block, 2 * sidePayloadSize, 2 * block},
		{2*block - 1, sidePayloadSize, block},
		{block - 1, 0, 0},
	} {
		runFakeDisk(t, fmt.Sprint(row.fileSize, " bytes"), Config{}, func(t *testing.T, d *fakeDisk) {
			path := d.journalPath(digest.FromString("blob"))
			first := &sideFile{store: d.Store, path: path}
			must(t, first.Append(t.Context(), b))
			first.close(true)
			must(t, os.Truncate(path, row.fileSize))

			second := &sideFile{store: d.Store, path: path}
			second.load()
			defer second.close(false)

			info, err := os.Stat(path)
			isCut := err == nil && info.Size() == row.wantFileSize && info.ModTime().Equal(time.Now())
			if !bytes.Equal(contentOf(second), b[:row.wantSize]) || isCut != (row.wantSize > 0) || (err == nil) != isCut {
				t.Errorf("loaded %d bytes from %v, %v; want %d from a freshly used file of %d, or no file", second.Size(), info, err, row.wantSize, row.wantFileSize)
			}
		})
	}
}

func TestJournalContinuesInItsLastBlock(t *testing.T) {
	runFakeDisk(t, "which lacks one byte", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(sidePayloadSize + 1)
		for _, part := range [][]byte{b[:sidePayloadSize-1], b[sidePayloadSize-1:]} {
			withJournal(t, d.Store, blob, oci.ErrUnavailable, func(f SideFile) { appendInPieces(t, f, part) })
		}

		withJournal(t, d.Store, blob, oci.ErrUnavailable, func(f SideFile) {
			if got := contentOf(f); !bytes.Equal(got, b) {
				t.Errorf("the journal has %d bytes, want the %d of both downloads", len(got), len(b))
			}
		})
	})
}

func TestOnlyTheLargestJournalIsRevokedAndOnlyForADownloadThatThenFits(t *testing.T) {
	runFakeDisk(t, "beside downloads without one", Config{}, func(t *testing.T, d *fakeDisk) {
		addSide := func(name string, size int64) *sideFile {
			side, _, err := d.addJournal(d.addFill(name, 10).digest)
			must(t, err)
			side.size.Store(size)
			return side
		}
		small, large := addSide("small", 1), addSide("large", 100)
		d.addFill("without a journal", 10)
		d.addFill("unknown size", -1)
		const gain = 101 - 30

		d.setFree(500)
		for n, want := range map[int64]error{500 + gain: nil, 500 + gain + 1: oci.ErrDiskFull} {
			d.evictions.lastRefusal.Store(nil)
			if err := d.ensureRoomForFill(t.Context(), n); !errors.Is(err, want) || (d.Pressure().Refused == n) != (want != nil) {
				t.Errorf("a download of %d bytes gives %v and %+v, want %v, and pressure only from a refusal", n, err, d.Pressure(), want)
			}
		}

		for _, step := range []struct {
			failures             int
			failure, want        error
			wantLarge, wantSmall bool
		}{
			{1, oci.ErrUnavailable, oci.ErrUnavailable, false, false},
			{1, oci.ErrDiskFull, nil, true, false},
			{9, oci.ErrDiskFull, oci.ErrDiskFull, true, true},
		} {
			tries := 0
			err := d.retryRevoking(func() error {
				tries++
				if tries > step.failures {
					return nil
				}
				return step.failure
			})
			if !errors.Is(err, step.want) || large.isRevoked.Load() != step.wantLarge || small.isRevoked.Load() != step.wantSmall {
				t.Errorf("got %v, revoked the large journal: %t, the small one: %t; want %+v", err, large.isRevoked.Load(), small.isRevoked.Load(), step)
			}
		}

		must(t, d.Close())
		if err := d.retryRevoking(func() error { return nil }); err == nil {
			t.Error("a closed Store tries the write, want a refusal")
		}
	})
}

// pausingLink is a link that pauses before each of its bodies, which have at most step bytes.
type pausingLink struct {
	link
	step      int
	isOneShot bool // it cannot resume
}

func (l *pausingLink) Resumes() bool { return !l.isOneShot }

func (l *pausingLink) Next(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
	time.Sleep(maxCheckpointInterval)
	l.left = l.step
	return l.link.Next(ctx, off)
}

func TestOnlyADownloadThatCanResumeIsSyncedWhileItRuns(t *testing.T) {
	for _, row := range []struct {
		name           string
		size           int
		isOneShot      bool
		syncErr        error
		wantCheckpoint bool
	}{
		{name: "the smallest such blob", size: minResumableSize, wantCheckpoint: true},
		{name: "a smaller one", size: minResumableSize - 1},
		{name: "a source that cannot resume", size: minResumableSize, isOneShot: true},
		{name: "a checkpoint that fails", size: minResumableSize, syncErr: errDied, wantCheckpoint: true},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			var syncs atomic.Int64
			d.sys.syncFile = func(*os.File) error {
				if syncs.Add(1) == 1 {
					return row.syncErr
				}
				return nil
			}
			b, blob := content(row.size)

			err := d.ObtainFrom(t.Context(), blob, &pausingLink{link{blob: b}, minResumableSize / 2, row.isOneShot})

			wantSyncs := int64(1)
			if row.wantCheckpoint && row.syncErr == nil {
				wantSyncs = 2
			}
			if !errors.Is(err, row.syncErr) || d.Has(blob) != (row.syncErr == nil) || syncs.Load() != wantSyncs {
				t.Errorf("got %v after %d syncs, stored: %t; want %v after %d", err, syncs.Load(), d.Has(blob), row.syncErr, wantSyncs)
			}
		})
	}
}

func TestAdoptedPartCountsAsPresentAndKeepsItsCheckpoints(t *testing.T) {
	for _, isSparse := range []bool{false, true} {
		runFakeDisk(t, fmt.Sprint("sparse: ", isSparse), Config{}, func(t *testing.T, d *fakeDisk) {
			file, err := os.Open(d.addPartialFile("blob", "100-a", 30, 0))
			must(t, err)
			defer file.Close()
			schedule := newCheckpointSchedule(time.Now(), 20, 100)
			w := &hashingWriter{file: file, size: 10, checkpoints: schedule}
			f := newFill("", func() {}, &d.stats)
			f.resumed = &resumedPartial{blobSize: holdbackSize + 100, present: oci.RangeSet{{End: 10}, {Start: 20, End: 30}}, isSparse: isSparse}

			f.adoptPartial(w)

			if f.presentBytes.Load() != 20 || (f.checkpoints == schedule) != isSparse || (w.checkpoints == schedule) == isSparse || schedule.size != 20 {
				t.Errorf("%d bytes are present, with the schedules %+v and %+v; want 20, and range tables only for a sparse file", f.presentBytes.Load(), f.checkpoints, w.checkpoints)
			}
			if f.received != w.size || f.readable != w.size {
				t.Errorf("others may follow %d bytes, and clients read %d; want the %d before the first gap", f.received, f.readable, w.size)
			}
		})
	}
}

func TestRevokedJournalsTakeBytesAgainOnlyAfterClear(t *testing.T) {
	runFakeDisk(t, "of two downloads", Config{}, func(t *testing.T, d *fakeDisk) {
		var journal SideFile
		for _, name := range []string{"first", "second"} {
			f := d.addFill(name, 0)
			defer d.closeJournal(f, nil)
			var err error
			journal, err = d.Journal(f.digest)
			must(t, err)
			must(t, journal.Append(t.Context(), []byte("old")))
		}

		wantErr(t, d.retryRevoking(func() error { return oci.ErrDiskFull }), oci.ErrDiskFull)
		d.wantLeft("first second", "")
		wantErr(t, journal.Append(t.Context(), []byte("new")), oci.ErrDiskFull)

		journal.Clear()
		must(t, journal.Append(t.Context(), []byte("new")))
		if _, err := journal.ReadAt(make([]byte, 4), 0); string(contentOf(journal)) != "new" || err != io.EOF {
			t.Errorf("after Clear the journal has %q, and ends with %v; want only the new bytes", contentOf(journal), err)
		}
	})
}

func TestQuarantinedBlobLeavesTheBytesOfTheBlobs(t *testing.T) {
	runFakeDisk(t, "under a capacity", Config{Capacity: mib}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(block)
		must(t, d.Put(t.Context(), blob, block, bytes.NewReader(b)))
		path, err := d.blobPath(blob)
		must(t, err)
		must(t, os.WriteFile(path, make([]byte, block), 0o600))

		checkErr := d.Check(t.Context(), blob)

		if d.Has(blob) || d.budget.usage.blobs != 0 {
			t.Errorf("after the check (%v), %d bytes count as blobs, want none", checkErr, d.budget.usage.blobs)
		}
	})
}
