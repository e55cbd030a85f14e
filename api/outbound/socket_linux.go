package outbound

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// setAckTimeout applies Dialer.AckTimeout. After a failure, the timeouts of requests still apply.
func setAckTimeout(conn net.Conn, timeout time.Duration) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
		})
	}
}
