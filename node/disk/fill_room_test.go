package disk

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// startIdleFill starts a download whose bytes arrive only in finish, and returns the context of its Sender.
func startIdleFill(t *testing.T, s *Store, size int) (senderCtx context.Context, d digest.Digest, finish func()) {
	t.Helper()
	b, d := content(size)
	body, src := pipeSource(size)
	r, _, err := s.Fill(t.Context(), d, func(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
		senderCtx = ctx
		return src(ctx, off)
	})
	must(t, err)
	must(t, r.Close())
	return senderCtx, d, func() {
		t.Helper()
		_, err := body.Write(b)
		must(t, err)
		must(t, s.ObtainFrom(t.Context(), d, src))
	}
}

func obtainBlob(t *testing.T, s *Store, size int) error {
	b, d := content(size)
	return s.ObtainFrom(t.Context(), d, bodyOf(b))
}

func TestTemporaryFilesLeaveRoomForAllDownloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{Capacity: 5 * mib})
		_, d, finishFirst := startIdleFill(t, s, mib)
		_, _, finishSecond := startIdleFill(t, s, 2*mib)
		_, err := s.Scratch(t.Context(), zeros(2*mib+1), 5*mib)
		wantErr(t, err, oci.ErrDiskFull)
		f, err := s.Scratch(t.Context(), zeros(2*mib), 5*mib)
		must(t, err)
		defer f.Close()
		journal, err := s.Journal(d)
		must(t, err)
		wantErr(t, journal.Append(t.Context(), []byte{1}), oci.ErrDiskFull)
		finishFirst()
		finishSecond()
		if p := s.Pressure(); p != (Pressure{}) {
			t.Errorf("all blobs fit, but the pressure is %+v", p)
		}
	})
}

func TestLaterDownloadTakesRoomOfTemporaryFiles(t *testing.T) {
	full := error(oci.ErrDiskFull)
	for _, tt := range []struct {
		name                    string
		size                    int
		isMapped                bool
		download, base, journal error
	}{
		{name: "fits beside them", size: mib / 2},
		{name: "takes the first download's room", size: 3 * mib / 2, base: full},
		{name: "needs the largest", size: 5 * mib / 2, base: full},
		{name: "needs both", size: 4 * mib, base: full, journal: full},
		{name: "does not fit anyway", size: 9 * mib / 2, download: full},
		{name: "spares a mapped file", size: 3 * mib, isMapped: true, download: full},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStore(t, Config{Capacity: 5*mib + blockSize})
				ctx, d, finish := startIdleFill(t, s, mib)
				base, err := s.Scratch(ctx, zeros(2*mib), 2*mib)
				must(t, err)
				if tt.isMapped {
					_, err = base.Map()
					must(t, err)
				}
				journal, err := s.Journal(d)
				must(t, err)
				must(t, journal.Append(ctx, make([]byte, mib+8*blockSize)))

				wantErr(t, obtainBlob(t, s, tt.size), tt.download)
				_, err = journal.ReadAt(make([]byte, 1), 0)
				wantErr(t, err, tt.journal)
				finish()
				_, err = base.ReadAt(make([]byte, 1), 0)
				wantErr(t, err, tt.base)
				must(t, base.Close())
				if s.budget.usage.scratch != 0 {
					t.Errorf("%d bytes are still counted", s.budget.usage.scratch)
				}
			})
		})
	}
}

func TestLaterDownloadTakesRoomOfUnfinishedScratch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const written = smallBufferSize + 4*largeChunkSize
		s := newStore(t, Config{Capacity: written + blockSize}) // leaves too little even to start a download
		ctx, _, finish := startIdleFill(t, s, blockSize)
		source, sender := io.Pipe()
		result := make(chan error)
		go func() {
			_, err := s.Scratch(ctx, io.MultiReader(zeros(written), source), 2*mib)
			result <- err
		}()
		synctest.Wait()
		must(t, obtainBlob(t, s, mib))
		must(t, sender.Close())
		wantErr(t, <-result, oci.ErrDiskFull)
		finish()
	})
}

func TestEachOpenScratchFileOfADownloadCanBeRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{})
		ctx, d, finish := startIdleFill(t, s, blockSize)
		defer finish()
		for _, isClosed := range []bool{false, true, false} {
			f, err := s.Scratch(ctx, zeros(blockSize), blockSize)
			must(t, err)
			if isClosed {
				must(t, f.Close())
			} else {
				defer f.Close()
			}
		}

		_, bytes := s.fills.measureRevocable()
		if listed := len(s.fills.lookup(d).scratchFiles); bytes != 2*blockSize || listed != 2 {
			t.Errorf("%d bytes in %d files can be revoked, want the two open blocks", bytes, listed)
		}
	})
}

func TestOnlyRunningDownloadsAndExistingFilesRestrictATemporaryFile(t *testing.T) {
	runFakeDisk(t, "under a capacity", Config{Capacity: mib}, func(t *testing.T, d *fakeDisk) {
		must(t, d.checkLeavesRoomForFills(2*mib))

		d.addFill("running", 1)
		wantErr(t, d.checkLeavesRoomForFills(mib), oci.ErrDiskFull)

		d.budget.usage.temp = mib // of files that are gone
		must(t, d.checkLeavesRoomForFills(1))
	})
}

func TestOpenTemporaryFileNeedsNoFurtherInode(t *testing.T) {
	runFakeDisk(t, "beside a download that just fits", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addFill("running", 1)
		d.setFree(10)
		d.inodes.Store(0)

		must(t, d.checkLeavesRoomForFills(9))
	})
}
