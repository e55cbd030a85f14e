//go:build !linux

package reach

import "net"

// readSegmentSize returns 0, because the size of packets is unknown here.
func readSegmentSize(net.Conn) int { return 0 }
