package disk

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// startWriteback asks the kernel to start writing n bytes of f at off to disk. It does not wait and
// guarantees nothing; the final sync reports any error.
func startWriteback(f *os.File, off, n int64) {
	_ = unix.SyncFileRange(int(f.Fd()), off, n, unix.SYNC_FILE_RANGE_WRITE)
}

// adviseNoReuse tells the kernel that f is read only once, so that its pages do not evict those that
// clients read.
func adviseNoReuse(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_NOREUSE) }

// dropPageCache asks the kernel to evict f's cached pages, so that the next read comes from the
// disk.
func dropPageCache(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

// openWithoutAccessTime opens path for reading. Updating the access time is a write, for which the first read
// would wait. Only the file's owner may turn that off.
func openWithoutAccessTime(path string) (*os.File, error) {
	f, err := openFile(path, os.O_RDONLY|unix.O_NOATIME)
	if errors.Is(err, unix.EPERM) {
		return openFile(path, os.O_RDONLY)
	}
	return f, err
}

// isCorruptInode reports whether err is how ext4 and XFS report a bad checksum or structure.
func isCorruptInode(err error) bool {
	return errors.Is(err, unix.EBADMSG) || errors.Is(err, unix.EUCLEAN)
}
