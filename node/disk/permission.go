package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ErrForbidden is the cause of every write error on a file system that does not let this process create a file and
// set its times, as when all files have a fixed owner. Like ErrReadOnly, such errors are also ErrDiskFull.
var ErrForbidden = errors.New("the node's user must own the files of the data directory")

func isForbidden(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported)
}

// checkPermitted returns an error if the file system forbids what each commit needs. It probes at the start, and after
// any refused change until a probe succeeds. One file of another owner therefore stops nothing.
func (s *Store) checkPermitted() error {
	if s.isPermissionProven.Load() {
		return nil
	}
	err := s.probePermission()
	if !isForbidden(err) { // the write itself reports other errors
		s.isPermissionProven.Store(true)
		return nil
	}
	cause := ErrForbidden
	if errno, ok := errors.AsType[syscall.Errno](err); ok { // the path is left out, because it differs for each probe
		cause = fmt.Errorf("%w (%v)", ErrForbidden, errno)
	}
	return oci.ErrDiskFull.Because("the registry may not create files and set their times").Wrap(cause)
}

func (s *Store) probePermission() error {
	f, err := s.createTemp("probe-")
	if err != nil {
		return err
	}
	_ = f.Close()
	defer os.Remove(f.Name())
	return s.sys.setTimes(f.Name(), s.openedAt, s.openedAt)
}
