package outbound

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestAckTimeoutReachesTheKernel(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	dialer := &Dialer{Stack: System{}, Timeout: time.Minute, AckTimeout: 7 * time.Second}
	conn, err := dialer.DialContext(t.Context(), "tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	file, err := conn.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if ms, err := unix.GetsockoptInt(int(file.Fd()), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); ms != 7000 {
		t.Errorf("%d ms, %v", ms, err)
	}
}
