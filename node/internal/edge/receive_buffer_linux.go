package edge

import (
	"net"
	"syscall"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// growReceiveBuffer makes room for a TCP window of at least that many bytes. Linux grows the buffer to fit
// a low-water mark, and keeps tuning it afterwards; SO_RCVBUF would end that, and has a far lower limit.
func growReceiveBuffer(conn net.Conn, bytes int) {
	outbound.ControlSocket(conn, func(fd int) { // after a failure, the connection only speeds up more slowly
		_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, bytes)
		_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 1)
	})
}
