//go:build !linux

package reach

import "net"

// readSegmentSize returns 0, because the size of packets is unknown here.
func readSegmentSize(net.Conn) int { return 0 }

// readRetransmissions returns 0, so only the timeout of a request ends a lost connection.
func readRetransmissions(net.Conn) int { return 0 }
