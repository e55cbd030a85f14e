// Package filelock keeps two processes from using one directory. The operating system releases a
// lock when its process ends, so a crash leaves no stale lock behind.
package filelock

import "errors"

// ErrLocked means that another process holds the lock.
var ErrLocked = errors.New("locked by another process")
