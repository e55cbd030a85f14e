//go:build !linux

package outbound

import (
	"net"
	"time"
)

// setAckTimeout leaves the system's own limit in place.
func setAckTimeout(net.Conn, time.Duration) {}
