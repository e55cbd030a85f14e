//go:build !linux

package edge

import "net"

// growReceiveBuffer leaves the buffer to the system's own tuning.
func growReceiveBuffer(net.Conn, int) {}
