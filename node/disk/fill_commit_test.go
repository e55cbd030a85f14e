package disk

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const committedSize = 4 * minResumableSize

func TestCommitServesReadersButAcceptsNoRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mayCommit := make(chan struct{})
		var cfg Config
		cfg.sys.beforeStep = func(name string) {
			if name == "sync file" {
				<-mayCommit
			}
		}
		s := newStore(t, cfg)
		b, d := content(committedSize)
		body, file, _ := startSparse(t, s, b, d)
		r, _, err := s.FillFrom(t.Context(), d, bodyOf(b))
		must(t, err)
		defer r.Close()
		var isRead atomic.Bool
		go func() {
			got := make([]byte, len(b))
			_, err := io.ReadFull(r, got)
			isRead.Store(err == nil && bytes.Equal(got, b))
		}()

		_, err = body.Write(b)
		must(t, err)
		synctest.Wait()

		if !isRead.Load() {
			t.Error("a reader lacks verified bytes during the commit, want it to have the whole blob")
		}
		if err := file.WriteAt(t.Context(), b[:1], 0); !errors.Is(err, fs.ErrClosed) {
			t.Errorf("writing a range during the commit gives %v, want %v", err, fs.ErrClosed)
		}

		close(mayCommit)
		<-file.Done()
		wantBlob(t, s, d, b)
	})
}

func TestFailedDownloadAcceptsNoRanges(t *testing.T) {
	s := newStore(t, Config{})
	b, d := content(committedSize)
	body, file, _ := startSparse(t, s, b, d)
	must(t, body.Close())
	<-file.Done()

	err := file.WriteAt(t.Context(), b[10:20], 10)

	if !errors.Is(err, fs.ErrClosed) || len(file.Present()) > 0 {
		t.Errorf("writing a range after the failure gives %v and the ranges %v, want %v and none", err, file.Present(), fs.ErrClosed)
	}
}

func TestFailedCommitAddsNoRangeTableToTheRenamedFile(t *testing.T) {
	var isRenamed atomic.Bool
	var cfg Config
	cfg.sys.beforeStep = func(name string) { isRenamed.Store(name == "sync folder") }
	cfg.sys.syncDir = func(string) error {
		if isRenamed.Load() {
			return syscall.EIO
		}
		return nil
	}
	s := newStore(t, cfg)
	b, d := content(committedSize)
	body, file, _ := startSparse(t, s, b, d)
	must(t, file.WriteAt(t.Context(), b[1000:2000], 1000))

	_, err := body.Write(b)
	must(t, err)
	<-file.Done()

	if s.checkHealthy() == nil {
		t.Fatal("the store is healthy after the sync of a folder has failed, want it to have failed")
	}
	path, err := s.blobPath(d)
	must(t, err)
	if got, err := os.ReadFile(path); !bytes.Equal(got, b) {
		t.Errorf("the renamed file has %d bytes, %v; want exactly the %d of the blob", len(got), err, len(b))
	}
}

func TestDownloadEndsOnlyAfterItsCheckpoint(t *testing.T) {
	for name, row := range map[string]struct {
		sent       int
		syncErr    error
		wantFiles  int
		wantStored bool
	}{
		"a cut download keeps synced bytes":    {committedSize - 1, nil, 1, false},
		"a cut download drops unsynced bytes":  {committedSize - 1, syscall.EIO, 0, false},
		"a whole download is stored":           {committedSize, nil, 1, true},
		"a whole download may have lost bytes": {committedSize, syscall.EIO, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// As in the kernel, only the first sync reports the error.
				var holdsNextSync atomic.Bool
				syncResult := make(chan error, 1)
				defer close(syncResult)
				var cfg Config
				cfg.sys.syncFile = func(*os.File) error {
					if holdsNextSync.Swap(false) {
						return <-syncResult
					}
					return nil
				}
				s := newStore(t, cfg)
				b, d := content(committedSize)
				body, file, _ := startSparse(t, s, b, d)

				holdsNextSync.Store(true)
				for _, part := range []oci.ByteRange{{End: 1000}, {Start: 1000, End: 2000}, {Start: 2000, End: int64(row.sent)}} {
					time.Sleep(maxCheckpointInterval)
					_, err := body.Write(b[part.Start:part.End])
					must(t, err)
				}
				must(t, body.Close())
				synctest.Wait()

				select {
				case <-file.Done():
					t.Error("the download has ended, want it to wait for a running checkpoint")
				default:
				}
				syncResult <- row.syncErr
				<-file.Done()

				if _, isStored := s.Touch(d); isStored != row.wantStored {
					t.Errorf("after the checkpoint the blob is stored: %t, want %t", isStored, row.wantStored)
				}
				wantFiles(t, s, row.wantFiles)
			})
		})
	}
}
