package reach

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// readSegmentSize returns the payload of the largest packet that c sends, in bytes, or less than 1 if that is unknown.
func readSegmentSize(c net.Conn) (size int) {
	outbound.ControlSocket(c, func(fd int) { size, _ = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	return size
}

// readRoundTrip returns the kernel's estimate of the round trip, to which a busy CPU adds nothing, or 0 if that is unknown.
func readRoundTrip(c net.Conn) (roundTrip time.Duration) {
	outbound.ControlSocket(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			roundTrip = time.Duration(info.Rtt) * time.Microsecond
		}
	})
	return roundTrip
}

// readRetransmissions returns how often in a row the kernel has sent a packet again, or 0 if that is unknown.
func readRetransmissions(c net.Conn) (count int) {
	outbound.ControlSocket(c, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil && info.Last_ack_recv >= minAckSilenceMillis {
			count = int(info.Retransmits)
		}
	})
	return count
}

// minAckSilenceMillis excludes a receiver that is short of memory. It drops packets too, but acknowledges earlier ones.
const minAckSilenceMillis = 10_000
