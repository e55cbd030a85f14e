//go:build !unix

package cli

import (
	"os"
)

// openTerminalIfTyped returns nil, because this system cannot tell a typed pipeline from that of a script.
func openTerminalIfTyped() *os.File { return nil }
