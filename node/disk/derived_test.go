package disk

import (
	"bytes"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func saveDerived(t *testing.T, s *Store, key byte, size int64) DerivedFile {
	t.Helper()
	f, err := s.SaveDerived(t.Context(), [32]byte{key}, zeros(size), 0)
	must(t, err)
	return f
}

// wantDerived fails the test unless the cache and its directory hold just the given keys.
func wantDerived(t *testing.T, s *Store, want ...byte) {
	t.Helper()
	var got []byte
	for key := range byte(255) {
		if s.derived.lookup([32]byte{key}) != nil {
			got = append(got, key)
		}
	}
	entries, _ := os.ReadDir(s.derived.dir)
	if !slices.Equal(got, want) || len(entries) != len(want) {
		t.Fatalf("the cache has the keys %v in %d files, want %v", got, len(entries), want)
	}
}

func TestDerivedOutlastsRestart(t *testing.T) {
	for _, size := range []int{0, 300} {
		s := newStore(t, Config{})
		replaced := saveDerived(t, s, 1, 10)
		b, _ := content(size)
		_, err := s.SaveDerived(t.Context(), [32]byte{1}, bytes.NewReader(b), int64(len(b)))
		must(t, err)
		_, err = replaced.ReadAt(make([]byte, 1), 0)
		wantErr(t, err, fs.ErrNotExist)
		if replaced.Touch() {
			t.Error("the replaced file exists")
		}
		_, err = s.SaveDerived(t.Context(), [32]byte{1}, failing(b, io.ErrUnexpectedEOF), 0)
		wantErr(t, err, io.ErrUnexpectedEOF)
		wantDerived(t, s, 1)
		must(t, s.Close())
		must(t, os.WriteFile(s.derived.dir+"new-left", b, 0o600))

		s = newStore(t, s.cfg)
		wantDerived(t, s, 1)
		f, err := s.OpenDerived([32]byte{1})
		must(t, err)
		must(t, iotest.TestReader(io.NewSectionReader(f, 0, f.Size()), b))
		_, err = f.ReadAt(make([]byte, size+1), 0)
		wantErr(t, err, io.EOF)
		if got := s.Stats().DerivedBytes; got != blockSize {
			t.Errorf("the cache takes %d bytes", got)
		}
	}
}

func TestDamagedDerivedIsRemoved(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"deleted":   os.Remove,
		"empty":     func(path string) error { return os.Truncate(path, 0) },
		"truncated": func(path string) error { return os.Truncate(path, 4) },
		"zeroed":    func(path string) error { return os.WriteFile(path, make([]byte, 104), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			for _, restarts := range []bool{false, true} {
				s := newStore(t, Config{})
				must(t, damage(saveDerived(t, s, 1, 100).(*derivedFile).path))
				if restarts {
					must(t, s.Close())
					s = newStore(t, s.cfg)
				}
				_, err := s.OpenDerived([32]byte{1})
				wantErr(t, err, fs.ErrNotExist)
				wantDerived(t, s)
			}
		})
	}
}

func TestDerivedLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{Capacity: 25 * mib})
		first := saveDerived(t, s, 1, mib)
		saveDerived(t, s, 2, mib)
		first.Touch()
		saveDerived(t, s, 3, mib)
		_, err := s.SaveDerived(t.Context(), [32]byte{4}, bytes.NewReader(make([]byte, 3*mib)), 3*mib)
		wantErr(t, err, oci.ErrDiskFull)
		wantDerived(t, s, 1, 3)

		advance(time.Minute)
		first.Touch()
		must(t, s.Close())
		s = newStore(t, s.cfg)
		s.Sweep(time.Now().Add(derivedTTL - time.Second))
		wantDerived(t, s, 1)

		_, err = s.SaveDerived(t.Context(), [32]byte{4}, zeros(3*mib), 0)
		wantErr(t, err, oci.ErrDiskFull)
		wantDerived(t, s)
	})
}

func TestDerivedGivesWayToWrites(t *testing.T) {
	for name, cfg := range map[string]Config{"reserve": {Reserve: 14 * mib}, "capacity": {Capacity: 6 * mib}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCard(t, &card{size: 20 * mib}, cfg, 1)
				measure := func() [3]int64 {
					room, _ := c.Room()
					spare, _, _ := c.SpareRoom()
					free, _, _ := c.Free()
					return [3]int64{room, spare, int64(free)}
				}
				before := measure()
				saveDerived(t, c.Store, 1, mib/4)
				source, sender := io.Pipe()
				stalled := make(chan error)
				go func() {
					_, err := c.SaveDerived(t.Context(), [32]byte{2}, io.MultiReader(zeros(mib/4), source), 0)
					stalled <- err
				}()
				synctest.Wait()
				if after := measure(); after != before {
					t.Errorf("the room went from %v to %v", before, after)
				}
				b, d := content(6 * mib)
				must(t, c.Put(t.Context(), d, 6*mib, bytes.NewReader(b)))
				wantDerived(t, c.Store)
				must(t, sender.Close())
				wantErr(t, <-stalled, oci.ErrDiskFull)
				_, err := c.SaveDerived(t.Context(), [32]byte{3}, zeros(1), 0)
				wantErr(t, err, oci.ErrDiskFull)
				c.wantCached(t, 0)
			})
		})
	}
}

func TestDerivedGivesWayToOtherPrograms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 40 * mib, inodes: 100}, Config{Reserve: 2 * mib}, 0)
		for key := range byte(3) {
			saveDerived(t, c.Store, key, mib-blockSize)
		}
		c.other.Store(36 * mib)
		advance(roomCheckInterval)
		wantDerived(t, c.Store, 1, 2)
		c.otherFiles.Store(100 - minInodeReserve - extraInodes - 1)
		advance(roomCheckInterval)
		wantDerived(t, c.Store, 2)
	})
}

func TestFloorLeavesDerivedFilesTheHeadroom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCard(t, &card{size: 20 * mib}, Config{MinFree: 17 * mib}, 0)
		saveDerived(t, c.Store, 1, mib*3/4)
		saveDerived(t, c.Store, 2, mib*3/4)
		must(t, c.putNew(t, 4*mib))
		advance(roomCheckInterval)
		wantDerived(t, c.Store, 2)
	})
}

func TestDerivedGivesWayUnderQuota(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has other error numbers")
	}
	s := newStore(t, Config{})
	saveDerived(t, s, 1, 1)
	create := s.sys.createFile
	s.sys.createFile = func(path string) (*os.File, error) {
		if s.derived.lookup([32]byte{1}) != nil {
			return nil, syscall.EDQUOT
		}
		return create(path)
	}
	b, d := content(10)
	must(t, s.Put(t.Context(), d, 10, bytes.NewReader(b)))
}

func TestDerivedBesideConcurrentWrites(t *testing.T) {
	s := newStore(t, Config{Capacity: 2 * mib})
	var savers sync.WaitGroup
	for range 3 {
		savers.Go(func() {
			for i := range byte(60) {
				_, _ = s.SaveDerived(t.Context(), [32]byte{i % 5}, zeros(50_000), 0)
				_, _ = s.OpenDerived([32]byte{i % 3})
			}
		})
	}
	for range 10 {
		f, err := s.Scratch(t.Context(), zeros(2*mib-100_000), 2*mib)
		must(t, err)
		must(t, f.Close())
	}
	savers.Wait()
	s.Sweep(time.Now().Add(derivedTTL))
	wantDerived(t, s)
	if s.budget.derived != (derivedUsage{}) {
		t.Errorf("the empty cache takes %+v", s.budget.derived)
	}
}
