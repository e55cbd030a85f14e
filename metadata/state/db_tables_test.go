package state

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

type unreadableFile struct {
	vfs.File
	err error
}

func (f unreadableFile) ReadAt([]byte, int64) (int, error) { return 0, f.err }

func TestUnreadableTableIsCorrupt(t *testing.T) {
	for cause, want := range map[error]bool{syscall.EIO: true, syscall.EBADMSG: true, syscall.ENOMEM: false} {
		_, err := tableFile{unreadableFile{err: cause}}.ReadAt(make([]byte, 1), 0)
		if err == nil || pebble.IsCorruptionError(err) != want || errors.Is(err, ErrReadFailed) != want || IsDamage(Damaged(err)) {
			t.Errorf("%v became %v", cause, err)
		}
	}
}

// flakyFile fails its first read.
type flakyFile struct {
	vfs.File
	hasFailed bool
}

func (f *flakyFile) ReadAt(b []byte, _ int64) (int, error) {
	if f.hasFailed {
		return len(b), nil
	}
	f.hasFailed = true
	return 0, syscall.EIO
}

func TestFailedReadOfTableIsRepeated(t *testing.T) {
	if n, err := (tableFile{new(flakyFile)}).ReadAt(make([]byte, 1), 0); n != 1 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
}

// unreadableFS fails all reads while isBroken is set.
type unreadableFS struct {
	vfs.FS
	isBroken atomic.Bool
}

func (fs *unreadableFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := fs.FS.Open(name, opts...)
	return switchedFile{file, &fs.isBroken}, err
}

type switchedFile struct {
	vfs.File
	isBroken *atomic.Bool
}

func (f switchedFile) ReadAt(b []byte, offset int64) (int, error) {
	if f.isBroken.Load() {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, offset)
}

func TestLastingReadFailureIsNoDamage(t *testing.T) {
	failures := make(chan error, 1)
	s := newState(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), Fatal: func(err error) { failures <- err }})
	fs := &unreadableFS{FS: vfs.Default}
	s.fs = fs
	if err := s.open(); err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := errors.Join(s.db.Set(memberKey("a"), []byte("x"), nil), s.db.Flush()); err != nil {
		t.Fatal(err)
	}
	s.Serve()
	fs.isBroken.Store(true)
	if _, err := s.WasRemoved("a"); err == nil || len(failures) == 0 {
		t.Fatalf("the read returns %v", err)
	}
	if err := <-failures; !errors.Is(err, ErrReadFailed) {
		t.Error(err)
	}
}
