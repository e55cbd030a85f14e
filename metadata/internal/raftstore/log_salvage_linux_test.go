package raftstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A repair would give up entries that are whole.
func TestSalvageFailsAtAForbiddenSegment(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "1-1.wal"), encodeFrames(t, "1c"), 0))

	// Without its capabilities, not even root may read the file. The thread stays locked, so that it ends with the test.
	runtime.LockOSThread()
	var none [2]unix.CapUserData
	must(t, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))

	if entries, err := Salvage(dir, state.Position{}); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("the salvage gives %d entries, %v; want the refusal", len(entries), err)
	}
}
