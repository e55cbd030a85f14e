package reach

import (
	"net"
	"syscall"
)

// readSegmentSize returns the payload of the largest packet that c sends, in bytes, or less than 1 if that is unknown.
func readSegmentSize(c net.Conn) (size int) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { size, _ = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG) })
	return size
}
