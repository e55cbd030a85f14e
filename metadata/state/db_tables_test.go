package state

import (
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
		if err == nil || pebble.IsCorruptionError(err) != want {
			t.Errorf("%v became %v", cause, err)
		}
	}
}
