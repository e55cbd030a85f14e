package node

import (
	"runtime/debug"
	"testing"
)

// TestMain trades memory for CPU. memberlist allocates 64 KiB for each packet that it sends or receives,
// so with dozens of nodes in one process the garbage collector would run several times a second.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	m.Run()
}
