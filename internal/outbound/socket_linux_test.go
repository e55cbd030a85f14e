package outbound

import (
	"errors"
	"net"
	"os"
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

// A server that reads nothing keeps its connection, until it also stops answering the kernel's probes.
func TestAckTimeoutTellsPauseFromLoss(t *testing.T) {
	t.Parallel()
	const timeout = 300 * time.Millisecond
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	chunk := make([]byte, 1<<20)
	writeFor := func(d time.Duration) error {
		err := conn.SetWriteDeadline(time.Now().Add(d))
		for err == nil {
			_, err = conn.Write(chunk)
		}
		return err
	}
	for isPaused := false; !isPaused; {
		_ = writeFor(timeout / 4)
		ControlSocket(conn, func(fd int) { isPaused = isPausedByPeer(fd) })
	}
	setAckTimeout(conn, timeout)
	if err := writeFor(4 * timeout); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("during the pause: %v", err)
	}
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	ControlSocket(server, func(fd int) { err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll) })
	if err != nil {
		t.Skip("cannot drop packets: ", err)
	}
	if err := writeFor(2 * time.Minute); !errors.Is(err, unix.ETIMEDOUT) {
		t.Errorf("after the loss: %v", err)
	}
}
