package outbound

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Stack is the part of package net that a Dialer uses.
type Stack interface {
	DialWith(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// System is the Stack of the operating system.
type System struct{}

// DialWith implements Stack.
func (System) DialWith(ctx context.Context, dialer *net.Dialer, network, address string) (net.Conn, error) {
	return dialer.DialContext(ctx, network, address)
}

// LookupNetIP implements Stack.
func (System) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, network, host)
}

// DefaultTimeout is a Dialer.Timeout for commands and other clients of a mesh, which may be behind a thin link.
const DefaultTimeout = 30 * time.Second

// maxSilentAddrs is how many addresses a Dialer remembers as silent.
const maxSilentAddrs = 16

// Dialer opens TCP connections. Stack and Timeout are required. No field may change after the first use.
type Dialer struct {
	Stack Stack
	// Timeout limits the lookup, each attempt to connect, and each TLS handshake. The next address does not wait for it.
	Timeout time.Duration
	// AckTimeout, unless zero, ends a connection on Linux whose bytes or keep-alives stay unacknowledged for so long. That
	// tells a dead connection from a slow answer.
	AckTimeout time.Duration
	// IsQuiet turns off TCP keep-alives and HTTP/2 pings. Only the timeout of a request then finds a dead connection.
	IsQuiet bool
	// CheckIP gets each address after name resolution and before any packet is sent, so no DNS name can lead to an
	// address that it refuses.
	CheckIP func(ip string) error
	// KnownIP returns the address to try for a host:port before DNS is asked, or the zero value.
	KnownIP func(address string) netip.Addr

	mu     sync.Mutex
	silent []netip.Addr // where requests have timed out, the latest last
}

// DialContext connects to the first of the host's addresses that answers.
func (d *Dialer) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return (&race{dialer: d}).run(ctx, address)
}

func (d *Dialer) connect(ctx context.Context, address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: d.Timeout}
	if d.IsQuiet {
		dialer.KeepAlive = -1
	}
	if d.CheckIP != nil {
		dialer.Control = func(_, address string, _ syscall.RawConn) error {
			ip, _, err := net.SplitHostPort(address)
			if err != nil {
				return err
			}
			return d.CheckIP(ip)
		}
	}
	conn, err := d.Stack.DialWith(ctx, dialer, "tcp", address)
	if err == nil && d.AckTimeout > 0 {
		setAckTimeout(conn, d.AckTimeout)
	}
	return conn, err
}

// lookUp returns the addresses of host in the order in which to try them.
func (d *Dialer) lookUp(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, d.Timeout)
	defer cancel()
	ips, err := d.Stack.LookupNetIP(ctx, "ip", host)
	if err == nil && len(ips) == 0 {
		err = &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	ips = interleaveFamilies(ips)
	d.mu.Lock()
	defer d.mu.Unlock()
	slices.SortStableFunc(ips, func(a, b netip.Addr) int { return slices.Index(d.silent, a) - slices.Index(d.silent, b) })
	return ips, nil
}

// interleaveFamilies alternates between IPv4 and IPv6, because all addresses of one family tend to fail together.
func interleaveFamilies(ips []netip.Addr) (ordered []netip.Addr) {
	var others []netip.Addr
	for _, ip := range ips {
		if ip.Unmap().Is4() == ips[0].Unmap().Is4() {
			ordered = append(ordered, ip.Unmap())
		} else {
			others = append(others, ip.Unmap())
		}
	}
	for i, ip := range others {
		ordered = slices.Insert(ordered, min(2*i+1, len(ordered)), ip)
	}
	return ordered
}

// recordSilence makes later dials try addr last. The kernel of a frozen server still accepts connections.
func (d *Dialer) recordSilence(addr net.Addr) {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok {
		return
	}
	ip := tcp.AddrPort().Addr().Unmap()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.silent = slices.DeleteFunc(d.silent, func(other netip.Addr) bool { return other == ip })
	d.silent = append(d.silent, ip)
	d.silent = d.silent[max(0, len(d.silent)-maxSilentAddrs):]
}
