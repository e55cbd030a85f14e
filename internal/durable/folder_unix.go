//go:build !windows

package durable

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SyncFolder makes the entries of the directory at path durable. It retries while file descriptors
// are exhausted, because that is temporary and not a disk failure.
func SyncFolder(path string) error {
	f, err := os.Open(path)
	for errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) {
		time.Sleep(50 * time.Millisecond)
		f, err = os.Open(path)
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
