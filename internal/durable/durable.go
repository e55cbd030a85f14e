package durable

import (
	"errors"
	"io"
	"os"
	"path/filepath"
)

// WriteFile atomically replaces the named file with one that contains b, and returns when the change
// would survive a power cut. Only the current user can read the file.
func WriteFile(name string, b []byte) error {
	f, err := os.CreateTemp(filepath.Dir(name), filepath.Base(name)+".*")
	if err != nil {
		return err
	}
	err = WriteAndRename(f, name, func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	})
	if err != nil {
		return err
	}
	return SyncFolder(filepath.Dir(name))
}

// WriteAndRename fills the temporary file f with write, syncs and closes it, and renames it to name.
// After a failure it removes f. The caller syncs the directory.
func WriteAndRename(f *os.File, name string, write func(io.Writer) error) (err error) {
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}
