package node

import (
	"math"
	"os"
)

// maxOpenFiles returns the process's limit on open files and connections. On Windows only memory
// limits them.
func maxOpenFiles() uint64 { return math.MaxUint64 }

// checkWriteAccess returns an error if path does not exist. Windows has no cheap check of access rights.
func checkWriteAccess(path string) error {
	_, err := os.Stat(path)
	return err
}
