package state

import (
	"errors"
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
