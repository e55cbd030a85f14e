package e2e

import (
	"errors"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

// reservePort returns a loopback address that refuses connections until the test, or a program that it
// starts, listens there.
func reservePort(t *testing.T) string {
	t.Helper()
	addr, err := bindUntilCleanup(t, 0)
	if err != nil {
		t.Fatal(err)
	}
	return addr.String()
}

// startInProcess is node.Start, but waits until the ports are free. A child that a parallel test has forked holds all
// sockets of this process until its exec, and so also those of a node that has just stopped.
func startInProcess(t *testing.T, cfg node.Config) (n *node.Node, err error) {
	t.Helper()
	await(t, "the node's ports to be free", func() error {
		n, err = node.Start(t.Context(), cfg)
		if err != nil && strings.Contains(err.Error(), "in use") {
			return err
		}
		return nil
	})
	return n, err
}

// reserveDevPorts reserves the public ports of flotilla dev, which are 10 apart.
func reserveDevPorts(t *testing.T, nodes int) []string {
	t.Helper()
	var err error
	for range 100 {
		var addrs []string
		for port := 0; ; {
			var addr netip.AddrPort
			if addr, err = bindUntilCleanup(t, port); err != nil {
				break
			}
			addrs = append(addrs, addr.String())
			if len(addrs) == nodes {
				return addrs
			}
			port = int(addr.Port()) + 10
		}
	}
	t.Fatalf("no free ports: %v", err)
	return nil
}

// bindUntilCleanup binds a TCP socket to a loopback port, or to any free one if port is 0, and does
// not listen. Linux then assigns the port to no other listener or outgoing connection, but a listener
// that names the port can bind it, because Go sets SO_REUSEADDR. Other systems would refuse that
// listener, so there the port is released at once.
func bindUntilCleanup(t *testing.T, port int) (netip.AddrPort, error) {
	syscall.ForkLock.RLock()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fd)
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return netip.AddrPort{}, err
	}
	if runtime.GOOS == "linux" {
		t.Cleanup(func() { _ = syscall.Close(fd) })
	} else {
		defer syscall.Close(fd)
	}
	loopback := [4]byte{127, 0, 0, 1}
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: loopback, Port: port}); err != nil {
		return netip.AddrPort{}, err
	}
	// SO_REUSEADDR is set after the bind, so that two reservations cannot share a port.
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return netip.AddrPort{}, err
	}
	bound, err := syscall.Getsockname(fd)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(netip.AddrFrom4(loopback), uint16(bound.(*syscall.SockaddrInet4).Port)), nil
}

func TestReservedPortStaysTaken(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux keeps a port reserved")
	}
	addr := reservePort(t)
	if _, err := bindUntilCleanup(t, int(netip.MustParseAddrPort(addr).Port())); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("a second reservation: %v", err)
	}
	if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a connection without a listener: %v", err)
	}
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	_ = ln.Close()
}
