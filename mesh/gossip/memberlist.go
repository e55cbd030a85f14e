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
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-registry/flotilla/internal/network"
)

// ErrAdvertise is returned by Start if Config.Advertise is not a usable address.
var ErrAdvertise = errors.New("other nodes cannot use this address")

// packetLabel marks every packet and stream, so that traffic from other programs that use memberlist
// is rejected before decryption.
const packetLabel = "flotilla/1"

// maxDatagramSize fits the smallest MTU of IPv6 and of common VPNs, 1,280 bytes, so gossip can report a link that drops more.
const maxDatagramSize = 1200

// startGossip opens the sockets and starts memberlist. ctx bounds DNS lookups, and lifetime bounds
// all later dials.
func (m *Members) startGossip(ctx, lifetime context.Context, cfg Config) error {
	bind, err := resolveHostPort(ctx, cfg.Network, cfg.Bind)
	if err != nil {
		return fmt.Errorf("listen for gossip: %w", err)
	}
	host := bind[0].Addr().String()
	if strings.HasPrefix(cfg.Bind, ":") {
		host = "" // a wildcard bind that also works without IPv6
	}
	logger := newMemberlistLogger(m)
	m.transport, err = startTransport(lifetime, cfg.Network, host, int(bind[0].Port()), logger.Logger)
	if err != nil {
		return fmt.Errorf("listen for gossip on %s: %w", cfg.Bind, err)
	}
	err = m.createMemberlist(ctx, cfg, bind[0].Addr(), logger)
	if err != nil {
		_ = m.transport.Shutdown()
	}
	return err
}

func (m *Members) createMemberlist(ctx context.Context, cfg Config, bind netip.Addr, logger *memberlistLogger) error {
	advertise, err := advertiseAddr(ctx, cfg.Network, cfg.Advertise, netip.AddrPortFrom(bind, uint16(portOf(m.transport.tcp))))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAdvertise, err)
	}
	m.selfAddr = advertise.String()
	t := cfg.Timing
	conf := memberlist.DefaultLANConfig()
	conf.Name = cfg.ID
	conf.Transport = m.transport
	conf.Logger = logger.Logger
	conf.BindAddr, conf.BindPort = bind.String(), portOf(m.transport.tcp)
	conf.AdvertiseAddr, conf.AdvertisePort = advertise.Addr().String(), int(advertise.Port())
	conf.Label = packetLabel
	conf.UDPBufferSize = maxDatagramSize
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
func resolveHostPort(ctx context.Context, on network.Network, hostport string) ([]netip.AddrPort, error) {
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
	ctx, cancel := context.WithTimeout(ctx, network.Gossip.Timeout())
	defer cancel()
	ips, err := on.Stack().LookupNetIP(ctx, "ip", host)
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
func advertiseAddr(ctx context.Context, on network.Network, host string, bound netip.AddrPort) (netip.AddrPort, error) {
	if host == "" {
		if bound.Addr().IsUnspecified() {
			return bound, errors.New("listening on every address: the one that other nodes reach must be given")
		}
		return bound, nil
	}
	if _, _, err := net.SplitHostPort(host); err != nil {
		host = net.JoinHostPort(host, strconv.Itoa(int(bound.Port())))
	}
	addrs, err := resolveHostPort(ctx, on, host)
	if err != nil {
		return bound, err
	}
	return addrs[0], nil
}

// delegate implements memberlist's delegate interfaces. Most methods run with memberlist's lock
// held, so they must not block or call memberlist.
type delegate struct{ m *Members }

func (c delegate) NodeMeta(int) []byte {
	c.m.mu.Lock()
	defer c.m.mu.Unlock()
	return c.m.encodedMeta
}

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
