package address

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

const (
	// urgentLookupTimeout applies at the start and after a change, when the node may be out of service.
	urgentLookupTimeout = 3 * time.Second
	// routineLookupTimeout lets the resolver get past two dead servers.
	routineLookupTimeout = 12 * time.Second
	// checksPerLookup is how many checks of the interfaces there are for each routine lookup.
	checksPerLookup = 15
)

// Stack is the part of the node's network that shows addresses and routes.
type Stack interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LocalIPs() []net.IP
	SourceIP(ctx context.Context, target string) net.IP
}

// Config holds the settings for Choose.
type Config struct {
	Host      string        // the name or IP address that the operator has set, or ""
	BoundHost string        // the host on which gossip listens
	Seeds     []string      // hosts through which the node joins
	Restart   ChangedError  // what Watch returned before this start, or the zero value
	Path      string        // file for the last choice; only a hint, which may be missing or damaged
	Interval  time.Duration // between checks of the interfaces
	Stack     Stack
	Log       *slog.Logger
}

// ChangedError says that the node must start again with another address.
type ChangedError struct {
	From, To netip.Addr
	next     choice
}

// Error implements error.
func (e ChangedError) Error() string {
	return fmt.Sprintf("the address of this machine was %s and is %s now: restart the node, or set --advertise to an address that does not change",
		e.From, e.To)
}

// Tracker holds the address of one run of a node. It is immutable.
type Tracker struct {
	cfg        Config
	chosen     choice
	isFixed    bool // Config.Host is an IP address
	isResolved bool // the name had an address at the start
}

// Choose decides on the address. It takes a few seconds if DNS is silent. peers are those known from the last run.
func Choose(ctx context.Context, cfg Config, peers []gossip.Peer) *Tracker {
	if ip, err := netip.ParseAddr(cfg.Host); err == nil {
		return &Tracker{cfg: cfg, chosen: choice{IP: ip}, isFixed: true}
	}
	t := &Tracker{cfg: cfg}
	stored := t.load()
	f := facts{last: cmp.Or(cfg.Restart.next, stored), isRunning: cfg.Restart.To.IsValid(), local: t.listLocalIPs()}
	f = t.completeFacts(ctx, f, listPeerHosts(peers), urgentLookupTimeout)
	t.chosen = decide(f)
	t.isResolved = len(f.resolved) > 0
	if t.chosen != stored {
		t.save(t.chosen)
	}
	switch {
	case cfg.Host == "":
	case !t.isResolved:
		cfg.Log.Warn("this node's name does not resolve; members reach it by its address", "name", cfg.Host, "address", t.chosen.IP)
	case !slices.Contains(f.resolved, t.chosen.IP):
		cfg.Log.Info("this node's name has no address here that members could use", "name", cfg.Host, "using", t.chosen.IP)
	}
	return t
}

// IP returns the address that gossip announces.
func (t *Tracker) IP() netip.Addr { return t.chosen.IP }

// Host returns the host of the peer port: the configured one, or else IP.
func (t *Tracker) Host() string { return cmp.Or(t.cfg.Host, t.chosen.IP.String()) }

// IsGuess reports whether the machine had no route at the start.
func (t *Tracker) IsGuess() bool { return t.chosen.IsGuess }

// ResolveListen returns hostPort. If that has the node's name, and DNS has no answer, it puts in the name's last address.
// It never puts in another, which would open the port to a network that the operator has not chosen.
func (t *Tracker) ResolveListen(hostPort string) string {
	host, port, _ := net.SplitHostPort(hostPort)
	if t.isResolved || host != t.cfg.Host || !t.chosen.Named.IsValid() {
		return hostPort
	}
	return net.JoinHostPort(t.chosen.Named.String(), port)
}

// Watch returns a ChangedError once the node should have another address, or nil when ctx ends or the address is fixed.
// A lone node asks DNS only after a change, because routine lookups would double the traffic of an idle site.
func (t *Tracker) Watch(ctx context.Context, listPeers func() []gossip.Peer) error {
	if t.isFixed {
		return nil
	}
	f := facts{last: t.chosen, isRunning: true, leftover: t.listLocalIPs()}
	var knownHosts []string
	for check := 1; backoff.Sleep(ctx, t.cfg.Interval); check++ {
		local := t.listLocalIPs()
		hosts := listPeerHosts(listPeers())
		isUrgent := f.last.IsGuess || !slices.Equal(local, f.local) || !slices.Equal(hosts, knownHosts)
		if !isUrgent && (check%checksPerLookup != 0 || len(hosts)+len(t.cfg.Seeds) == 0) {
			continue
		}
		timeout := routineLookupTimeout
		if isUrgent {
			timeout = urgentLookupTimeout
		}
		knownHosts = hosts
		f.local = local
		next := decide(t.completeFacts(ctx, f, hosts, timeout))
		switch {
		case ctx.Err() != nil: // the lookups were cut short
			return nil
		case next.IP != f.last.IP:
			return ChangedError{From: f.last.IP, To: next.IP, next: next}
		case next != f.last:
			t.save(next)
			f.last = next
		}
		if f.isLocal(next.IP) {
			f.leftover = local
		}
	}
	return nil
}

// completeFacts adds what DNS and the routes say. timeout applies to the node's name, and again to those of the others.
func (t *Tracker) completeFacts(ctx context.Context, f facts, members []string, timeout time.Duration) facts {
	f.name = t.cfg.Host
	f.areMembersOnLoopback = len(members) > 0
	for _, host := range members {
		f.areMembersOnLoopback = f.areMembersOnLoopback && oci.IsLoopbackHost(host)
		f.hasRemoteMembers = f.hasRemoteMembers || !(oci.IsLoopbackHost(host) || host == f.last.IP.String())
	}
	if f.name != "" {
		found := t.lookUp(ctx, timeout, f.name, t.cfg.BoundHost)
		f.resolved = found[0]
		f.bound = found[1]
	}
	if _, ok := decideWithoutRoutes(f); ok {
		return f
	}
	found := t.lookUp(ctx, timeout, slices.Concat(t.cfg.Seeds, members)...)
	f.isFounder = len(t.cfg.Seeds) == 0
	f.seedRoutes = t.listSourceIPs(ctx, slices.Concat(found[:len(t.cfg.Seeds)]...)...)
	// A member on this machine has chosen by the same rules, and would only confirm a mistake.
	f.memberRoutes = t.listSourceIPs(ctx, slices.DeleteFunc(slices.Concat(found[len(t.cfg.Seeds):]...), f.isLocal)...)
	// Only a default route leads to the addresses for documentation (RFC 5737, RFC 3849).
	f.defaultRoutes = t.listSourceIPs(ctx, netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1"))
	return f
}

// lookUp returns the addresses of each host, and none for the wildcard or after a failure.
func (t *Tracker) lookUp(ctx context.Context, timeout time.Duration, hosts ...string) [][]netip.Addr {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	found := make([][]netip.Addr, len(hosts))
	var lookups sync.WaitGroup
	for i, host := range hosts {
		lookups.Go(func() {
			ips, _ := t.cfg.Stack.LookupNetIP(ctx, "ip", cmp.Or(host, "::"))
			for _, ip := range ips {
				if !ip.Unmap().IsUnspecified() {
					found[i] = append(found[i], ip.Unmap())
				}
			}
		})
	}
	lookups.Wait()
	return found
}

// listSourceIPs returns the source address of each route to targets that exists. It sends no packet.
func (t *Tracker) listSourceIPs(ctx context.Context, targets ...netip.Addr) (sources []netip.Addr) {
	const discardPort = 9
	for _, target := range targets {
		if ip, ok := netip.AddrFromSlice(t.cfg.Stack.SourceIP(ctx, netip.AddrPortFrom(target, discardPort).String())); ok {
			sources = append(sources, ip.Unmap())
		}
	}
	return sources
}

func (t *Tracker) listLocalIPs() (ips []netip.Addr) {
	for _, raw := range t.cfg.Stack.LocalIPs() {
		if ip, ok := netip.AddrFromSlice(raw); ok {
			ips = append(ips, ip.Unmap())
		}
	}
	return ips
}

func (t *Tracker) load() (c choice) {
	text, _ := os.ReadFile(t.cfg.Path)
	if json.Unmarshal(text, &c) != nil || c.Name != t.cfg.Host {
		return choice{}
	}
	return c
}

func (t *Tracker) save(c choice) {
	text, err := json.Marshal(c)
	if err == nil {
		err = durable.WriteFile(t.cfg.Path, text)
	}
	if err != nil { // a full or read-only disk has its own warning
		t.cfg.Log.Debug("could not store this node's address", "error", err)
	}
}
