package network

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// routeLookupTimeout bounds SourceIP, whose target may be a DNS name.
const routeLookupTimeout = 3 * time.Second

// system is the Stack of the operating system.
type system struct{}

func (system) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}

func (system) ListenPacket(network, address string) (net.PacketConn, error) {
	return net.ListenPacket(network, address)
}

func (system) DialWith(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error) {
	return dialer.DialContext(ctx, network, address)
}

func (system) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, network, host)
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
	dialer := net.Dialer{Timeout: routeLookupTimeout}
	conn, err := dialer.DialContext(ctx, "udp", target)
	if err != nil {
		return nil
	}
	defer conn.Close()
	if ip := conn.LocalAddr().(*net.UDPAddr).IP; !ip.IsLoopback() {
		return ip
	}
	return nil
}
