package port

import (
	"bytes"
	"math"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// readMachineMemory returns the machine's memory in bytes, or math.MaxInt64 if that is unknown.
func readMachineMemory() int64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return math.MaxInt64
	}
	return int64(info.Totalram) * int64(info.Unit)
}

// limitUnsentBytes makes writes to conn wait while n bytes are unsent. Unlike a small send buffer, this does not
// limit the bytes in flight on a long link. A connection that refuses the option works without it.
func limitUnsentBytes(conn net.Conn, n int) {
	outbound.ControlSocket(conn, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, n) })
}

// readActivity asks the kernel about conn. The zero value stands for an unknown state.
func readActivity(conn net.Conn) (a connActivity) {
	outbound.ControlSocket(conn, func(fd int) {
		a.unreadBytes, _ = unix.IoctlGetInt(fd, unix.SIOCINQ)
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			a.sinceSent = time.Duration(info.Last_data_sent) * time.Millisecond
			a.receivedBytes = info.Bytes_received
		}
	})
	return a
}

// hasUnreadRequest reports whether the end of an HTTP/1 header waits to be read from the plain connection conn.
func hasUnreadRequest(conn net.Conn) (has bool) {
	outbound.ControlSocket(conn, func(fd int) {
		var buf [8 << 10]byte
		n, _, err := unix.Recvfrom(fd, buf[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		has = err == nil && bytes.Contains(buf[:n], []byte("\r\n\r\n"))
	})
	return has
}
