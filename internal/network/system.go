package network

import (
	"context"
	"net"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// system is the Stack of the operating system.
type system struct{ outbound.System }

func (system) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}

func (system) ListenPacket(network, address string) (net.PacketConn, error) {
	return net.ListenPacket(network, address)
}

func (system) LocalIPs() (ips []net.IP) {
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok {
			ips = append(ips, n.IP)
		}
	}
	return ips
}

func (system) SourceIP(ctx context.Context, target string) net.IP {
	conn, err := new(net.Dialer).DialContext(ctx, "udp", target)
	if err != nil {
		return nil
	}
	defer conn.Close()
	if ip := conn.LocalAddr().(*net.UDPAddr).IP; !ip.IsLoopback() {
		return ip
	}
	return nil
}
