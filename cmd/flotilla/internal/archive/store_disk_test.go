package archive

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
)

func TestListingOfAFolderSkipsOnlyTheFoldersOfOtherTools(t *testing.T) {
	store := NewDiskStore(t.TempDir()).(*diskStore)
	for _, name := range []string{"outside", "a/.file", "a/.snapshot/file", "a/b/file"} {
		must(0, store.makeFolder(path.Dir(name)))
		must(0, os.WriteFile(store.pathOf(name), nil, 0o600))
	}

	var got []string
	for file, err := range store.list(t.Context(), "a/") {
		got = append(got, must(file, err).name)
	}

	if want := []string{"a/.file", "a/b/", "a/b/file"}; !slices.Equal(got, want) {
		t.Errorf("the listing is %q, want %q", got, want)
	}
}

func TestListingEndsAtAFolderThatCannotBeRead(t *testing.T) {
	store := NewDiskStore(t.TempDir()).(*diskStore)
	must(0, errors.Join(store.makeFolder("a"), store.makeFolder("b")))

	var last error
	for file, err := range store.list(t.Context(), "") {
		last = err
		if file.name == "a/" {
			must(0, os.Remove(store.pathOf("a")))
			must(0, os.WriteFile(store.pathOf("a"), nil, 0o600))
		}
	}

	if last == nil && runtime.GOOS != "windows" {
		t.Error("the listing goes on after a folder that has become a file, want it to end with an error")
	}
}

// The next run empties tempDir, and takes the marker's name for a leftover.
func TestUnfinishedFileIsWhereTheNextRunExpectsIt(t *testing.T) {
	d := newTestDirectory(t)
	for name, pattern := range map[string]string{markerFile: markerFile + ".*", nameOf("a"): tempDir + "/*"} {
		var found []string
		content := readerFunc(func([]byte) (int, error) {
			found = must(filepath.Glob(filepath.Join(d.path, pattern)))
			return 0, errInjected
		})

		if err := d.store.put(t.Context(), name, 1, content); !errors.Is(err, errInjected) || len(found) != 1 {
			t.Errorf("writing %s gives %v, and meanwhile %s matches %q; want the reader's error, and one file", name, err, pattern, found)
		}
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestBackupCreatesNoParentOfItsDirectory(t *testing.T) {
	_, err := NewDiskStore(filepath.Join(t.TempDir(), "unmounted", "backups")).lock(t.Context())
	wantError(t, err, "mount or create")
}
