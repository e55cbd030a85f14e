//go:build !linux

package outbound

import (
	"net"
	"time"
)

// setAckTimeout leaves the system's own limit in place.
func setAckTimeout(net.Conn, time.Duration) {}

// limitUnreadBytes leaves the window to the system's own tuning.
func limitUnreadBytes(net.Conn, int) {}

func readSocketCounts(net.Conn) socketCounts { return socketCounts{} }
