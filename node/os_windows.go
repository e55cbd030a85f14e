package node

import "math"

// maxOpenFiles returns the process's limit on open files and connections. On Windows only memory
// limits them.
func maxOpenFiles() uint64 { return math.MaxUint64 }
