//go:build !linux

package disk

import "os"

// startWriteback does nothing: only Linux has sync_file_range.
func startWriteback(*os.File, int64, int64) {}

// adviseNoReuse and dropPageCache do nothing: fadvise is not portable beyond Linux.
func adviseNoReuse(*os.File) {}
func dropPageCache(*os.File) {}

// openWithoutAccessTime opens path for reading. Only Linux can turn the access time off for one file.
func openWithoutAccessTime(path string) (*os.File, error) { return openFile(path, os.O_RDONLY) }

// isCorruptInode is always false: only Linux has error numbers for that.
func isCorruptInode(error) bool { return false }
