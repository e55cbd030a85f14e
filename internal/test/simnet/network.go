package simnet

import (
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Network is the network of a test, as one host sees it. A host owns the addresses on which it listens.
type Network struct {
	*fabric
	name   string
	client *http.Client

	machine machine // guarded by fabric.mu
	nic     nic
}

// fabric is the state that all hosts of a test share.
type fabric struct {
	t           testing.TB
	isSimulated bool
	writes      atomic.Int64 // shows the watchdog that the test advances
	shaper      shaper

	mu       sync.Mutex
	hosts    map[string]*Network
	links    map[[2]string]*link // by the names of both hosts, sorted
	bindings map[endpoint]binding
	conns    map[*conn]bool          // open ends of connections
	names    map[string][]netip.Addr // the records of DNS
	lastPort uint16
}

type endpoint struct {
	protocol string // "tcp" or "udp"
	addr     netip.AddrPort
	machine  *Network // nil among the hosts that share loopback
}

// binding says which host listens at an endpoint.
type binding struct {
	host   string
	socket io.Closer
}

// firstPort is where Linux begins its ephemeral ports.
const firstPort = 32768

func newFabric(t testing.TB, isSimulated bool) *fabric {
	return &fabric{
		t: t, isSimulated: isSimulated, names: map[string][]netip.Addr{},
		hosts: map[string]*Network{}, links: map[[2]string]*link{}, bindings: map[endpoint]binding{}, conns: map[*conn]bool{},
	}
}

// Host returns the network as the host with this name sees it.
func (n *Network) Host(name string) *Network { return n.addHost(name) }

func (f *fabric) addHost(name string) *Network {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hosts[name] == nil {
		host := &Network{fabric: f, name: name}
		host.client = &http.Client{Transport: host.NewTransport()}
		f.hosts[name] = host
	}
	return f.hosts[name]
}

func resolveHost(host string) (netip.Addr, error) {
	switch host {
	case "":
		return netip.IPv6Unspecified(), nil
	case "localhost":
		host = "127.0.0.1"
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return ip, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return ip.Unmap(), nil
}

func resolveAddress(address string) (netip.AddrPort, error) {
	host, service, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return netip.AddrPort{}, &net.AddrError{Err: "invalid port", Addr: service}
	}
	ip, err := resolveHost(host)
	return netip.AddrPortFrom(ip, uint16(port)), err
}

// bind registers socket at address, and returns the endpoint, with a free port in place of port 0.
func (n *Network) bind(protocol, address string, socket io.Closer) (endpoint, error) {
	addr, err := resolveAddress(address)
	if err != nil {
		return endpoint{}, &net.OpError{Op: "listen", Net: protocol, Err: err}
	}
	if addr.Port() == 0 {
		addr = netip.AddrPortFrom(addr.Addr(), n.allocatePort())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	at := endpoint{protocol, addr, n.findMachine(netip.IPv6Loopback())}
	if _, isBound := n.bindings[at]; isBound && n.isSimulated { // on sockets, the kernel has decided
		return endpoint{}, &net.OpError{Op: "listen", Net: protocol, Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}
	}
	n.bindings[at] = binding{n.name, socket}
	return at, nil
}

func (f *fabric) unbind(at endpoint) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.bindings, at)
}

func (f *fabric) allocatePort() uint16 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastPort = max(f.lastPort+1, firstPort)
	return f.lastPort
}

// findBinding returns the socket that receives what this host sends to addr, or the zero value.
func (n *Network) findBinding(protocol string, addr netip.AddrPort) binding {
	n.mu.Lock()
	defer n.mu.Unlock()
	machine := n.findMachine(addr.Addr())
	for _, ip := range []netip.Addr{addr.Addr(), netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		if b, ok := n.bindings[endpoint{protocol, netip.AddrPortFrom(ip, addr.Port()), machine}]; ok {
			return b
		}
	}
	return binding{}
}

func (f *fabric) listConns() []*conn {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Keys(f.conns))
}

// close ends everything that the test has left open.
func (f *fabric) close() {
	f.mu.Lock()
	bindings := slices.Collect(maps.Values(f.bindings))
	f.mu.Unlock()
	for _, b := range bindings {
		_ = b.socket.Close()
	}
	for _, c := range f.listConns() {
		_ = c.Close()
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
