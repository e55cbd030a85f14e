package disk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// withJournal runs a download of d that calls use with its journal, and then fails with err.
func withJournal(t *testing.T, s *Store, d digest.Digest, err error, use func(SideFile)) {
	t.Helper()
	wantErr(t, s.Obtain(t.Context(), d, func(context.Context, int64) (io.ReadCloser, int64, error) {
		journal, openErr := s.Journal(d)
		if openErr != nil {
			return nil, 0, openErr
		}
		use(journal)
		return nil, 0, err
	}), err)
}

// appendInPieces appends b in pieces that do not line up with the blocks.
func appendInPieces(t *testing.T, f SideFile, b []byte) {
	for len(b) > 0 {
		n := min(len(b), 1+len(b)%9001)
		if err := f.Append(t.Context(), b[:n]); err != nil {
			t.Errorf("append: %v", err)
			return
		}
		b = b[n:]
	}
}

func contentOf(f SideFile) []byte {
	b, _ := io.ReadAll(io.NewSectionReader(f, 0, f.Size())) // a failed read shows as missing bytes
	return b
}

// TestJournalSurvives: the next process finds a journal up to its first damaged block, and can
// continue it. A power cut loses only a small part.
func TestJournalSurvives(t *testing.T) {
	const half = 300_000
	b, d := content(2 * half)
	overwrite := func(off int64, with []byte) func(string, int64) error {
		return func(path string, _ int64) error {
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			if err != nil {
				return err
			}
			_, err = f.WriteAt(with, off)
			return errors.Join(err, f.Close())
		}
	}
	for name, row := range map[string]struct {
		damage   func(path string, synced int64) error
		min, max int64
	}{
		"intact":          {func(string, int64) error { return nil }, half, half},
		"power cut":       {os.Truncate, half * 94 / 100, half},
		"torn last write": {func(path string, _ int64) error { return os.Truncate(path, sideFileOffset(half)) }, half - blockSize, half - 1},
		"zeros at end":    {func(path string, _ int64) error { return os.Truncate(path, 2*half) }, half - blockSize, half},
		"hole":            {overwrite(10*blockSize, make([]byte, blockSize)), 10 * sidePayloadSize, 10 * sidePayloadSize},
		"damaged start":   {overwrite(0, []byte("wrong")), 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var synced, syncedAtCut atomic.Int64
			dir := t.TempDir()
			s, err := Open(Config{Dir: dir, sys: osHooks{syncFile: func(f *os.File) error {
				info, err := f.Stat()
				if err == nil {
					synced.Store(info.Size())
				}
				return err
			}}})
			must(t, err)
			withJournal(t, s, d, oci.ErrUnavailable, func(f SideFile) {
				appendInPieces(t, f, b[:half])
				syncedAtCut.Store(synced.Load())
			})
			must(t, s.Close())
			must(t, row.damage(s.journalPath(d), syncedAtCut.Load()))
			s = newStore(t, Config{Dir: dir, sys: osHooks{syncFile: func(*os.File) error { return nil }}})
			withJournal(t, s, d, oci.ErrUnavailable, func(f SideFile) {
				if n := f.Size(); n < row.min || n > row.max {
					t.Errorf("%d of %d bytes are left", n, half)
				}
				appendInPieces(t, f, b[f.Size():])
			})
			withJournal(t, s, d, oci.ErrUnavailable, func(f SideFile) {
				if got := contentOf(f); !bytes.Equal(got, b) {
					t.Errorf("%d other bytes", len(got))
				}
			})
		})
	}
}

// TestJournalEnds: a journal counts as used space and outlasts a week. It goes with its time to live,
// with a full disk, with a lying source, and once the blob is stored.
func TestJournalEnds(t *testing.T) {
	const day, capacity = 24 * time.Hour, 8 << 20
	b, d := content(100_000)
	s := newStore(t, Config{PartialTTL: 30 * day, Capacity: capacity})
	write := func(f SideFile) { appendInPieces(t, f, b) }
	withJournal(t, s, d, oci.ErrUnavailable, write)
	s.Sweep(time.Now().Add(8 * day))
	wantFiles(t, s, 1)
	s.recountTempFiles()
	if free, _, err := s.Free(); err != nil || free > uint64(capacity-len(b)) {
		t.Errorf("%d of %d bytes are free, %v", free, capacity, err)
	}
	s.Sweep(time.Now().Add(31 * day))
	wantFiles(t, s, 0)

	withJournal(t, s, d, oci.ErrDiskFull, write)
	wantFiles(t, s, 0)

	for files, sent := range [][]byte{make([]byte, len(b)), b} {
		err := s.Obtain(t.Context(), d, func(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
			f, err := s.Journal(d)
			if err != nil {
				return nil, 0, err
			}
			write(f)
			return bodyOf(sent)(ctx, off)
		})
		if (err == nil) != bytes.Equal(sent, b) {
			t.Errorf("download: %v", err)
		}
		wantFiles(t, s, files)
	}
	if _, err := s.Journal(d); err == nil {
		t.Error("a journal without a download")
	}
}

// TestJournalLeavesRoomForBlob: a journal stops growing before it takes the space of its blob.
func TestJournalLeavesRoomForBlob(t *testing.T) {
	b, d := content(900 << 10)
	s := newStore(t, Config{Capacity: 1 << 20})
	body, src := pipeSource(len(b))
	r, _, err := s.FillFrom(t.Context(), d, src)
	must(t, err)
	defer r.Close()
	journal, err := s.Journal(d)
	must(t, err)
	for err == nil {
		err = journal.Append(t.Context(), b[:blockSize])
	}
	wantErr(t, err, oci.ErrDiskFull)
	if journal.Size() < 64<<10 {
		t.Errorf("the journal has only %d bytes", journal.Size())
	}
	_, err = body.Write(b)
	must(t, err)
	must(t, s.ObtainFrom(t.Context(), d, src))
	wantBlob(t, s, d, b)
}

func TestJournalOfAnEndedDownloadIsLeftAlone(t *testing.T) {
	runFakeDisk(t, "by other downloads and by its Sender", Config{}, func(t *testing.T, d *fakeDisk) {
		running := d.addFill("blob", 100)
		journal, _, err := d.addJournal(running.digest)
		must(t, err)
		must(t, journal.Append(t.Context(), []byte("delta")))

		d.closeJournal(running, errDied)

		if _, bytes := d.fills.measureRevocable(); bytes != 0 {
			t.Errorf("%d bytes can be revoked, want none", bytes)
		}
		journal.revoke()
		journal.Clear()
		if journal.Size() != 5 {
			t.Errorf("the journal has %d bytes, want all 5", journal.Size())
		}
		d.wantLeft("blob", "blob")
	})
}

func TestEmptyJournalIsNotKept(t *testing.T) {
	runFakeDisk(t, "after a failed first append", Config{}, func(t *testing.T, d *fakeDisk) {
		running := d.addFill("blob", 100)
		journal, _, err := d.addJournal(running.digest)
		must(t, err)
		d.sys.syncFile = func(*os.File) error { return errDied }
		wantErr(t, journal.Append(t.Context(), []byte("delta")), errDied)

		d.closeJournal(running, errDied)

		d.wantLeft("blob", "")
	})
}
