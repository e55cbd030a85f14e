//go:build !linux

package reach

import (
	"net"
	"time"
)

// readSegmentSize returns 0, because the size of packets is unknown here.
func readSegmentSize(net.Conn) int { return 0 }

// readRetransmissions returns 0, so only the timeout of a request ends a lost connection.
func readRetransmissions(net.Conn) int { return 0 }

// readRoundTrip returns 0, so a queue counts only as the delay of one round trip.
func readRoundTrip(net.Conn) time.Duration { return 0 }
