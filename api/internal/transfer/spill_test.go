package transfer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// scratchDisk makes real temporary files, and counts those that are open.
type scratchDisk struct {
	dir           string
	failsAt       int64 // the number of the file that cannot be written, from 1
	created, open atomic.Int64
}

type countedFile struct {
	*os.File
	open *atomic.Int64
}

func (f countedFile) Close() error {
	f.open.Add(-1)
	return errors.Join(f.File.Close(), os.Remove(f.Name()))
}

func (d *scratchDisk) newScratch(_ context.Context, r io.Reader, size int64) (Scratch, error) {
	if d.created.Add(1) == d.failsAt {
		return nil, io.ErrShortWrite
	}

	f, err := os.CreateTemp(d.dir, "")
	if err != nil {
		return nil, err
	}
	d.open.Add(1)
	_, err = io.CopyN(f, r, size)
	return countedFile{f, &d.open}, err
}

func TestAResponseBesideOthersResumesFromTheDisk(t *testing.T) {
	const mib, size = 1 << 20, 60 << 20
	whole := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(whole) // never fails

	for name, row := range map[string]struct {
		others, othersBeginAt, failsAt int64
		oldest                         int64 // the first offset at which the response must resume
		wantFiles                      int64
	}{
		"alone":              {oldest: 12 * mib},
		"beside four":        {others: 4, oldest: 12 * mib, wantFiles: 9},
		"they begin late":    {others: 4, othersBeginAt: 55 * mib, oldest: 12 * mib, wantFiles: 9},
		"the disk was full":  {others: 4, failsAt: 5, oldest: 20 * mib, wantFiles: 6},
		"it is full at last": {others: 4, failsAt: 11, oldest: 44 * mib},
	} {
		disk := &scratchDisk{dir: t.TempDir(), failsAt: row.failsAt}
		synctest.Test(t, func(t *testing.T) {
			table := &Table{NewScratch: disk.newScratch}
			begin := func() *Transfer { return table.Begin(newNamedRequest(t.Context(), "/"), Kind{Max: 5}, "") }
			first, _ := newConnection(t.Context(), http.NoBody, 0, 0)
			transfer := begin()
			err := transfer.Serve(first, func(w http.ResponseWriter, _ *http.Request) error {
				_, headErr := w.Write(whole[:row.othersBeginAt])
				for range row.others {
					defer begin().Cancel()
				}
				_, tailErr := w.Write(whole[row.othersBeginAt:])
				return errors.Join(headErr, tailErr)
			})
			if files := disk.open.Load(); err != nil || files != row.wantFiles {
				t.Errorf("%s: the response ends with %v and %d files, want %d", name, err, files, row.wantFiles)
			}

			for _, offset := range []int64{row.oldest, row.oldest + mib + 1} {
				c, w := newConnection(t.Context(), http.NoBody, 0, offset)
				if err := transfer.Resume(c); err != nil || !bytes.Equal(w.Body.Bytes(), whole[offset:]) {
					t.Errorf("%s: from %d, a connection gets %d bytes, %v; want the rest", name, offset, w.Body.Len(), err)
				}
			}
			tooOld, _ := newConnection(t.Context(), http.NoBody, 0, row.oldest-segmentSize-1)
			if err := transfer.Resume(tooOld); !errors.Is(err, errOutOfReach) {
				t.Errorf("%s: an older offset gives %v, want a refusal", name, err)
			}

			transfer.Cancel()
			synctest.Wait()
			if files := disk.open.Load(); files != 0 {
				t.Errorf("%s: %d files outlast the transfer", name, files)
			}
		})
	}
}
