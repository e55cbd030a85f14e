package durable

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// probeFiles is how many files CheckRoom creates. The metadata needs fewer to start.
const probeFiles = 16

// IsUnwritable reports whether err says that a file system is read-only, or out of space, inodes or
// quota. Its files can then still be read.
func IsUnwritable(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// CheckRoom returns an error unless dir accepts a few new files with size bytes in all. It writes
// them, because statfs shows neither quotas nor that ext4 has stopped writing after an error. They are
// deleted without a sync, so their content rarely reaches the disk.
func CheckRoom(dir string, size int) error {
	zeros := make([]byte, size/probeFiles)
	for i := range probeFiles {
		name := filepath.Join(dir, "probe-"+strconv.Itoa(i)) // fixed names, so that crashes do not accumulate files
		defer os.Remove(name)
		if err := os.WriteFile(name, zeros, 0o600); err != nil {
			return err
		}
	}
	return nil
}
