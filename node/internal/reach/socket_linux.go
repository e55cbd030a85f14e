package reach

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// readSegmentSize returns the payload of the largest packet that c sends, in bytes, or less than 1 if that is unknown.
func readSegmentSize(c net.Conn) (size int) {
	withSocket(c, func(fd int) { size, _ = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	return size
}

// readRetransmissions returns how often in a row the kernel has sent a packet again, or 0 if that is unknown.
func readRetransmissions(c net.Conn) (count int) {
	withSocket(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil && info.Last_ack_recv >= minAckSilenceMillis {
			count = int(info.Retransmits)
		}
	})
	return count
}

// minAckSilenceMillis excludes a receiver that is short of memory. It drops packets too, but acknowledges earlier ones.
const minAckSilenceMillis = 10_000

// withSocket calls use, unless c has no open socket.
func withSocket(c net.Conn, use func(fd int)) {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) })
	}
}
