package outbound

import (
	"net"
	"syscall"
)

// ControlSocket calls use with the descriptor of conn, unless conn has no open socket.
func ControlSocket(conn net.Conn, use func(fd int)) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
