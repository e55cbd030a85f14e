package disk

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sys/unix"
)

// withFillsMode calls use while the folder of the downloads has mode, which must forbid writing.
func (d *fakeDisk) withFillsMode(mode fs.FileMode, use func()) {
	must(d.t, os.Chmod(filepath.Dir(d.cfg.Dir), 0o755))
	must(d.t, os.Chmod(d.cfg.Dir, 0o755))
	must(d.t, os.Chmod(d.fillsDir, mode))
	defer func() { must(d.t, os.Chmod(d.fillsDir, 0o700)) }()

	// Root ignores permissions, so this thread accesses files as another user.
	const nobody = 65534
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = syscall.Setfsuid(nobody)
	defer func() { _ = syscall.Setfsuid(os.Geteuid()) }()

	_, listErr := os.ReadDir(d.fillsDir)
	if listErr != nil || os.Mkdir(d.fillsDir+"probe", 0o700) == nil {
		d.t.Skip("permissions do not apply")
	}
	use()
}

func TestFilesInAForbiddenFolderAreNotCountedAsFreed(t *testing.T) {
	runFakeDisk(t, "if they cannot be removed", Config{}, func(t *testing.T, d *fakeDisk) {
		d.keepNamed("other")
		d.addPart("blob", block, time.Hour)

		d.withFillsMode(0o555, func() {
			if freed := d.removeUnwantedPartials(); freed != 0 {
				t.Errorf("a part that stays has freed %d bytes, want none", freed)
			}
		})
	})
	runFakeDisk(t, "if they can only be listed", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addPart("blob", block, time.Hour)

		d.withFillsMode(0o444, func() {
			if bytes := d.sumRemovablePartials(); bytes != 0 {
				t.Errorf("a part of unknown size can free %d bytes, want none", bytes)
			}
			d.removeStaleFiles(d.fillsDir, time.Now(), func(string) bool { return true })
		})

		d.wantLeft("blob", "blob")
	})
}

// Behind the next append, the old blocks of such a journal would pass for new ones.
func TestJournalWhoseDamageCannotBeCutOffStartsEmpty(t *testing.T) {
	runFakeDisk(t, "in a file that must not shrink", Config{}, func(t *testing.T, d *fakeDisk) {
		fd, err := unix.MemfdCreate("journal", unix.MFD_ALLOW_SEALING|unix.MFD_CLOEXEC)
		if err != nil {
			t.Skipf("no file can be sealed: %v", err)
		}
		defer unix.Close(fd)

		path := d.journalPath(digest.FromString("blob"))
		must(t, os.Symlink(fmt.Sprint("/proc/self/fd/", fd), path))
		earlier := &sideFile{store: d.Store, path: path}
		must(t, earlier.Append(t.Context(), make([]byte, sidePayloadSize+1)))
		earlier.close(true)

		_, err = unix.Pwrite(fd, []byte("damage"), blockSize)
		must(t, err)
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK)
		must(t, err)

		journal := &sideFile{store: d.Store, path: path}
		journal.load()
		defer journal.close(false)

		if journal.Size() != 0 {
			t.Errorf("the journal has %d bytes, want none", journal.Size())
		}
	})
}
