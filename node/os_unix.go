//go:build !windows

package node

import "golang.org/x/sys/unix"

// maxOpenFiles returns the process's limit on file descriptors.
func maxOpenFiles() uint64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 1 << 10 // the usual minimum
	}
	return uint64(limit.Cur)
}

// checkWriteAccess returns the error that writing to the file or directory at path would cause.
func checkWriteAccess(path string) error { return unix.Access(path, unix.W_OK) }
