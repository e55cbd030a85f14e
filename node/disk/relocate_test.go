package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestBlobIsRelocatedOnlyDurablyAndNotForRoom(t *testing.T) {
	b, blob := content(10)
	for _, row := range []struct {
		name                   string
		renameErr, relocateErr error
		wantStored             bool
	}{
		{name: "an unusable name", renameErr: syscall.EIO, wantStored: true},
		{name: "a full disk", renameErr: syscall.ENOSPC},
		{name: "both names fail", renameErr: syscall.EIO, relocateErr: syscall.EIO},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			path, err := d.blobPath(blob)
			must(t, err)
			must(t, os.RemoveAll(d.relocatedDir))
			d.unopenable.Store(blob, error(syscall.EIO))
			d.sys.openBlob = func(string) (*os.File, error) { return nil, syscall.EIO }
			d.sys.rename = func(_, from, to string) error {
				if to == path {
					return row.renameErr
				}
				if row.relocateErr != nil {
					return row.relocateErr
				}
				if _, err := os.Stat(d.relocatedDir); err != nil {
					t.Errorf("the directory gives %v at the rename, want it made before", err)
				}
				return os.Rename(from, to)
			}

			err = d.commit(newOldFile(t, d.Store, b), blob)
			_, isRelocated := d.relocated.Load(blob)
			_, isUnopenable := d.unopenable.Load(blob)
			if (err == nil) != row.wantStored || isRelocated != row.wantStored || isUnopenable == row.wantStored {
				t.Errorf("the commit gives %v, relocated: %t, still unopenable: %t; want the blob replaced: %t", err, isRelocated, isUnopenable, row.wantStored)
			}
		})
	}
}

func TestRelocatedBlobReturnsToAShardThatIsGone(t *testing.T) {
	runFakeDisk(t, "beside a stray file", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		must(t, os.MkdirAll(d.relocatedDir, 0o700))
		must(t, os.WriteFile(d.relocatedDir+flatName(blob), b, 0o600))
		must(t, os.WriteFile(d.relocatedDir+"stray", nil, 0o600))

		d.loadRelocated()

		wantBlob(t, d.Store, blob, b)
		if d.hasUnusableNames.Load() {
			t.Error("a file counts as relocated, want the blob in its place and the other ignored")
		}
	})
}

func TestRelocatedBlobDoesNotReturnToAShardThatMayVanish(t *testing.T) {
	runFakeDisk(t, "because its parent cannot be synced", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		must(t, os.MkdirAll(d.relocatedDir, 0o700))
		must(t, os.WriteFile(d.relocatedDir+flatName(blob), b, 0o600))
		d.dirs.syncDir = func(string) error { return syscall.EIO }

		d.loadRelocated()

		if _, err := os.Stat(d.relocatedDir + flatName(blob)); err != nil {
			t.Errorf("the relocated file gives %v, want it to stay", err)
		}
	})
}

// On Windows, a rename fails without the Store's directory.
func TestEachRenameIsGivenTheDirectoryOfTheStore(t *testing.T) {
	runFakeDisk(t, "in a commit, a quarantine and a return from relocation", Config{}, func(t *testing.T, d *fakeDisk) {
		d.sys.rename = func(root, from, to string) error {
			if root != d.cfg.Dir {
				t.Errorf("%s is renamed within %q, want %q", from, root, d.cfg.Dir)
			}
			return rename(d.cfg.Dir, from, to)
		}
		b, blob := content(10)
		path, err := d.blobPath(blob)
		must(t, err)

		must(t, d.ensureShard(filepath.Dir(path)))
		must(t, os.Remove(filepath.Dir(path)))
		must(t, d.Put(t.Context(), blob, -1, bytes.NewReader(b)))

		d.damage(t, blob)
		wantErr(t, d.Check(t.Context(), blob), errCorrupt)

		must(t, os.MkdirAll(d.relocatedDir, 0o700))
		must(t, os.WriteFile(d.relocatedDir+flatName(blob), b, 0o600))
		d.loadRelocated()
		wantBlob(t, d.Store, blob, b)
	})
}
