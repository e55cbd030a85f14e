package durable

import (
	"errors"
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
	_, err = f.Write(b)
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return err
	}
	return SyncFolder(filepath.Dir(name))
}
