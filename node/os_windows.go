package node

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/windows"
)

// errLocked means that another process holds the lock.
var errLocked = errors.New("locked by another process")

// lockFile takes an exclusive lock on a file without blocking. Closing the file or exiting releases
// it.
func lockFile(name string) (*os.File, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	flags := uint32(windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY)
	if err := windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, new(windows.Overlapped)); err != nil {
		_ = f.Close()
		if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
			return nil, errLocked
		}
		return nil, err
	}
	return f, nil
}

// maxOpenFiles returns the process's limit on open files and connections. On Windows only memory
// limits them.
func maxOpenFiles() uint64 { return math.MaxUint64 }
