package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// ErrAdvertise is returned by Start if Config.Advertise is not a usable address.
var ErrAdvertise = errors.New("other nodes cannot use this address")

// packetLabel marks every packet and stream, so that traffic from other programs that use memberlist
// is rejected before decryption.
const packetLabel = "flotilla/1"

// startGossip opens the sockets and starts memberlist. ctx bounds DNS lookups, and lifetime bounds
// all later dials.
func (m *Members) startGossip(ctx, lifetime context.Context, cfg Config) error {
	bind, err := resolveHostPort(ctx, cfg.Bind)
	if err != nil {
		return fmt.Errorf("listen for gossip: %w", err)
	}
	host := bind[0].Addr().String()
	if strings.HasPrefix(cfg.Bind, ":") {
		host = "" // a wildcard bind that also works without IPv6
	}
	logger := newMemberlistLogger(m)
	tcp, err := listenTCPAndUDP(&memberlist.NetTransportConfig{
		BindAddrs: []string{host}, BindPort: int(bind[0].Port()), Logger: logger.Logger,
	})
	if err != nil {
		return fmt.Errorf("listen for gossip on %s: %w", cfg.Bind, err)
	}
	m.transport = newTransport(tcp, lifetime)
	err = m.createMemberlist(ctx, cfg, bind[0].Addr(), logger)
	if err != nil {
		_ = m.transport.Shutdown()
	}
	return err
}

// listenTCPAndUDP opens a TCP and a UDP socket on the same port. For port 0, the kernel chooses a port that
// is only known to be free for TCP, so the function retries if that port is in use for UDP.
func listenTCPAndUDP(cfg *memberlist.NetTransportConfig) (*memberlist.NetTransport, error) {
	const maxAttempts = 10
	for attempt := 1; ; attempt++ {
		t, err := memberlist.NewNetTransport(cfg)
		// memberlist does not wrap the cause, so only its text is left.
		if err == nil || cfg.BindPort != 0 || attempt == maxAttempts || !strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) {
			return t, err
		}
	}
}

func (m *Members) createMemberlist(ctx context.Context, cfg Config, bind netip.Addr, logger *memberlistLogger) error {
	advertise, err := advertiseAddr(ctx, cfg.Advertise, netip.AddrPortFrom(bind, uint16(m.transport.GetAutoBindPort())))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAdvertise, err)
	}
	m.selfAddr = advertise.String()
	t := cfg.Timing
	conf := memberlist.DefaultLANConfig()
	conf.Name = cfg.ID
	conf.Transport = m.transport
	conf.Logger = logger.Logger
	conf.BindAddr, conf.BindPort = bind.String(), m.transport.GetAutoBindPort()
	conf.AdvertiseAddr, conf.AdvertisePort = advertise.Addr().String(), int(advertise.Port())
	conf.Label = packetLabel
	if conf.Keyring, err = newKeyring(cfg.Keys); err != nil {
		return err
	}
	conf.GossipVerifyIncoming = true
	conf.GossipVerifyOutgoing = true
	conf.TCPTimeout = t.Stream
	conf.ProbeInterval = t.Probe
	conf.ProbeTimeout = t.ProbeWait
	conf.GossipInterval = t.Gossip
	conf.PushPullInterval = t.PushPull
	conf.SuspicionMult = t.Suspicion
	// Accept a node's new address as soon as the old one is declared dead. That is safe, because the
	// TLS handshake on the peer port proves the node's identity.
	conf.DeadNodeReclaimTime = time.Nanosecond
	conf.Delegate = delegate{m}
	conf.Events = delegate{m}
	conf.Merge = delegate{m}
	conf.Conflict = delegate{m}
	conf.Ping = logger
	m.list, err = memberlist.Create(conf)
	return err
}

// newKeyring returns a keyring for AES-256. It rejects missing or short keys, with which memberlist
// would disable or weaken encryption.
func newKeyring(keys [][]byte) (*memberlist.Keyring, error) {
	if len(keys) == 0 || slices.ContainsFunc(keys, func(key []byte) bool { return len(key) != 32 }) {
		return nil, errors.New("gossip needs keys, each 32 bytes long")
	}
	return memberlist.NewKeyring(keys, keys[0])
}

// resolveHostPort returns all addresses of hostport. The host may be an IP address, a DNS name, or
// empty for the wildcard address.
func resolveHostPort(ctx context.Context, hostport string) ([]netip.AddrPort, error) {
	host, service, err := net.SplitHostPort(hostport)
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("%q is not a port", service)
	}
	if host == "" {
		host = "::"
	}
	if strings.Contains(host, "%") { // the lookup would drop the IPv6 zone and yield a different address
		return nil, fmt.Errorf("%s: link-local addresses with a zone do not work here", host)
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	addrs := make([]netip.AddrPort, len(ips))
	for i, ip := range ips {
		addrs[i] = netip.AddrPortFrom(ip.Unmap(), uint16(port))
	}
	return addrs, nil
}

// advertiseAddr returns the address to announce: host if it is set, and otherwise the bound address.
// The port defaults to the bound one.
func advertiseAddr(ctx context.Context, host string, bound netip.AddrPort) (netip.AddrPort, error) {
	if host == "" {
		if bound.Addr().IsUnspecified() {
			return bound, errors.New("listening on every address: the one that other nodes reach must be given")
		}
		return bound, nil
	}
	if _, _, err := net.SplitHostPort(host); err != nil {
		host = net.JoinHostPort(host, strconv.Itoa(int(bound.Port())))
	}
	addrs, err := resolveHostPort(ctx, host)
	if err != nil {
		return bound, err
	}
	return addrs[0], nil
}

// transport extends memberlist's NetTransport in two ways. Shutdown also closes dialled connections,
// and the last dial error of each address is kept, because memberlist returns errors only as text.
type transport struct {
	*memberlist.NetTransport
	dial func(addr string, timeout time.Duration) (net.Conn, error)

	mu         sync.Mutex
	conns      map[net.Conn]struct{}
	dialErrors map[string]error // last dial error by address; at most maxDialErrors entries
}

// maxDialErrors bounds transport.dialErrors, which would otherwise grow as members change addresses.
const maxDialErrors = 1024

func newTransport(t *memberlist.NetTransport, lifetime context.Context) *transport {
	return &transport{
		NetTransport: t, conns: map[net.Conn]struct{}{}, dialErrors: map[string]error{},
		dial: func(addr string, timeout time.Duration) (net.Conn, error) {
			dialer := net.Dialer{Timeout: timeout}
			return dialer.DialContext(lifetime, "tcp", addr)
		},
	}
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.dial(a.Addr, timeout)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		if len(t.dialErrors) >= maxDialErrors {
			clear(t.dialErrors)
		}
		t.dialErrors[a.Addr] = err
		return nil, err
	}
	delete(t.dialErrors, a.Addr)
	t.conns[conn] = struct{}{}
	return &trackedConn{Conn: conn, t: t}, nil
}

// dialError returns the error of the last dial to addr, or nil if it succeeded.
func (t *transport) dialError(addr string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.dialErrors[addr]
}

// Shutdown implements memberlist.Transport. It drains the packet and stream channels, because the
// listeners block on them if memberlist failed to start and nothing else reads them.
func (t *transport) Shutdown() error {
	done := make(chan struct{})
	var draining sync.WaitGroup
	draining.Go(func() {
		for {
			select {
			case <-t.PacketCh():
			case conn := <-t.StreamCh():
				_ = conn.Close()
			case <-done:
				return
			}
		}
	})
	defer draining.Wait()
	defer close(done)
	t.mu.Lock()
	for conn := range t.conns {
		_ = conn.Close()
	}
	t.mu.Unlock()
	return t.NetTransport.Shutdown()
}

// trackedConn is a dialled connection that transport.Shutdown closes if it is still open.
type trackedConn struct {
	net.Conn
	t *transport
}

func (c *trackedConn) Close() error {
	c.t.mu.Lock()
	delete(c.t.conns, c.Conn)
	c.t.mu.Unlock()
	return c.Conn.Close()
}

// delegate implements memberlist's delegate interfaces. Most methods run with memberlist's lock
// held, so they must not block or call memberlist.
type delegate struct{ m *Members }

func (c delegate) NodeMeta(int) []byte {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	return c.m.encodedMeta
}

func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}

func (c delegate) NotifyJoin(n *memberlist.Node)   { c.m.handleNodeAlive(n) }
func (c delegate) NotifyUpdate(n *memberlist.Node) { c.m.handleNodeAlive(n) }
func (c delegate) NotifyLeave(n *memberlist.Node)  { c.m.handleNodeDown(n.Name) }

// NotifyConflict is called when a known node is announced at a second address.
func (c delegate) NotifyConflict(_, other *memberlist.Node) { c.m.handleAddressConflict(other) }

// NotifyMerge rejects a join with another mesh, with this node itself, or with its clone. One node
// of our mesh among the nodes is enough to accept, even if strays of another mesh are listed too.
func (c delegate) NotifyMerge(nodes []*memberlist.Node) error {
	c.m.mu.Lock()
	ours := c.m.meta.Cluster
	c.m.mu.Unlock()
	theirs := ""
	others := 0
	cloneAddr := ""
	for _, n := range nodes {
		if n.Name == c.m.id {
			if n.Address() != c.m.selfAddr {
				cloneAddr = n.Address()
			}
			continue
		}
		others++
		meta, err := parseMeta(n.Meta)
		if err != nil {
			continue
		}
		if meta.Cluster == ours {
			return nil
		}
		if meta.Cluster != "" {
			theirs = meta.Cluster
		}
	}
	if others == 0 && cloneAddr != "" { // this process itself would have announced selfAddr
		c.m.recordClone(cloneAddr)
		return ErrCopied
	}
	if others == 0 { // this node dialled itself under another address
		return ErrOnlySelf
	}
	if ours == "" || theirs == "" {
		return nil
	}
	return fmt.Errorf("%w (%s)", ErrOtherMesh, theirs)
}

func newPeer(id, gossip string, m Meta) Peer {
	return Peer{
		ID: id, Name: m.Name, Zone: m.Zone, Addr: m.Peer, Gossip: gossip, Cluster: m.Cluster, Level: m.Level, Machine: m.Machine,
		ServesV2Token: m.ServesV2Token,
	}
}

func peerFromNode(n *memberlist.Node) (Peer, error) {
	meta, err := parseMeta(n.Meta)
	return newPeer(n.Name, n.Address(), meta), err
}

// handleNodeAlive records a node that joined or changed its metadata.
func (m *Members) handleNodeAlive(n *memberlist.Node) {
	if n.Name == m.id {
		return
	}
	p, err := peerFromNode(n)
	if err != nil {
		m.log.Warn("ignoring a node whose announcement cannot be read", "node", n.Name, "address", p.Gossip, "error", err)
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	e, ok := m.entries[n.Name]
	if !ok {
		e = &peerState{}
		m.entries[n.Name] = e
	}
	wasLive := ok && m.isLivePeer(e)
	e.Peer = p
	e.alive = true
	e.seen = true
	e.hasPendingAddr = false
	e.accepted, e.refutedAddr, e.report = p, "", parseReport(n.Meta)
	isLive := m.isLivePeer(e)
	if isLive && !wasLive {
		m.log.Info("node is up", "node", p.Name, "id", p.ID, "zone", p.Zone, "address", p.Gossip)
	}
	if !isLive && !e.warnedForeign {
		e.warnedForeign = true
		m.log.Warn("ignoring a node of another mesh that has the same secret",
			"node", p.Name, "address", p.Gossip, "cluster", p.Cluster)
	}
	m.publishChange()
}

// handleNodeDown records a node that left or was declared dead.
func (m *Members) handleNodeDown(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e, ok := m.entries[id]
	if !ok {
		return
	}
	if m.isLivePeer(e) {
		m.log.Info("node is down", "node", e.Name, "id", id, "zone", e.Zone)
	}
	e.alive = false
	e.refutedAddr = ""
	if e.hasPendingAddr {
		m.triggerRejoin()
	}
	m.publishChange()
}

// handleAddressConflict provisionally adopts the new address of a node that restarted elsewhere before it was
// declared dead. memberlist rejects and forgets the new address while it considers the old one alive, so
// handleNodeDown later triggers a rejoin.
func (m *Members) handleAddressConflict(n *memberlist.Node) {
	p, err := peerFromNode(n)
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	e, ok := m.entries[n.Name]
	if !ok {
		return
	}
	m.recordConflict(e, p.Gossip)
	if (e.hasPendingAddr && e.Peer == p) || p.Gossip == e.refutedAddr {
		return
	}
	m.log.Warn("node is announced at a new address; if it also runs at the old one, one is a copy of the other's data folder",
		"node", p.Name, "id", p.ID, "old", e.Gossip, "new", p.Gossip)
	e.Peer = p
	e.hasPendingAddr = true
	m.publishChange()
}

// revertProvisionalAddr restores a node's accepted address after the node has answered a probe at the address
// that memberlist holds. The answer shows that the node has not moved: the conflicting announcement was
// stale, or came from a clone.
func (m *Members) revertProvisionalAddr(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e, ok := m.entries[id]; ok && e.hasPendingAddr && e.alive {
		e.Peer, e.hasPendingAddr, e.refutedAddr = e.accepted, false, e.Gossip
		m.publishChange()
	}
}
