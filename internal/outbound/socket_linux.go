package outbound

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// setAckTimeout applies Dialer.AckTimeout. After a failure, the timeouts of requests still apply.
//
// The kernel would also apply the limit to a live server that pauses an upload. So a timer, which ends with the
// connection, lifts the limit during such a pause.
func setAckTimeout(conn net.Conn, timeout time.Duration) {
	ControlSocket(conn, func(fd int) {
		limit := timeout
		if isPausedByPeer(fd) {
			limit = 0
		}
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
		time.AfterFunc(timeout/4, func() { setAckTimeout(conn, timeout) })
	})
}

// isPausedByPeer reports whether bytes wait for a peer that has closed its window, and that answers the probes of it.
func isPausedByPeer(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.Notsent_bytes > 0 && (info.Unacked == 0 || info.Snd_wnd == 0) && info.Probes < 2
}

// limitUnreadBytes implements Window.Limit. It clamps the window and not the buffer, which would drop bytes that are under
// way. After a failure, a slow reader only takes longer to slow its link.
func limitUnreadBytes(conn net.Conn, limit int) {
	const noClamp = 1 << 30 // the largest window of TCP

	ControlSocket(conn, func(fd int) {
		clamp := noClamp
		if unread, err := unix.IoctlGetInt(fd, unix.SIOCINQ); limit > 0 && err == nil {
			clamp = max(1, limit-unread) // the kernel raises that to about a packet
		}
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, clamp)
	})
}

// readSocketCounts returns zeros unless conn is an open TCP socket.
func readSocketCounts(conn net.Conn) (counts socketCounts) {
	const ipv4Headers, ipv6Headers = 52, 72 // with TCP's timestamps

	ControlSocket(conn, func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		perPacket := int64(ipv4Headers)
		if address, ok := conn.RemoteAddr().(*net.TCPAddr); ok && address.IP.To4() == nil {
			perPacket = ipv6Headers
		}
		counts.payload = int64(info.Bytes_received + info.Bytes_sent)
		counts.headers = perPacket * (int64(info.Segs_in) + int64(info.Segs_out))
	})
	return counts
}
