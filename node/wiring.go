package node

// This file constructs the components of a node and connects them. Components use each other only
// through small interfaces that they declare.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// openTrust loads the mesh secrets and sets up this node's TLS identity. Only a node that creates a
// mesh may generate a secret.
func (n *Node) openTrust() error {
	createsMesh := n.cfg.createsMesh(n.dataDir.CurrentState())
	n.warnOfSecretFile(createsMesh)
	secrets, err := trust.ReadSecrets(n.cfg.SecretFile, createsMesh)
	if err != nil {
		return err
	}
	if createsMesh {
		n.dataDir.SyncCopies(n.log) // the secret may be new
	}
	if len(secrets) > 1 {
		n.log.Info("two secrets are accepted, the first is used: remove the old one once every member has the new one", "file", n.cfg.SecretFile)
	}
	if n.trust, err = trust.New(secrets, n.dataDir.CurrentState().ID, n.dataDir.Key); err != nil {
		return err
	}
	n.trust.OutlivedBy = n.queueLaterEpoch
	n.trust.Left = n.markForProbe
	n.prober.Network = n.cfg.Network
	if n.prober.Trust, err = trust.New(secrets, n.id(), n.dataDir.Key); err != nil {
		return err
	}
	n.sealer = sealed.NewSealer(n.trust, n.listSecretKinds())
	state := n.dataDir.CurrentState()
	return n.trust.Enter(metadata.Cluster{ID: state.Cluster, Epoch: state.Epoch})
}

func (n *Node) openPorts(ctx context.Context) (err error) {
	if n.cfg.TLSCert != "" && n.cfg.keptPort == nil {
		if n.certs, err = port.NewCertReloader(n.cfg.TLSCert, n.cfg.TLSKey, n.log); err != nil {
			return fmt.Errorf("%w: %w", ErrConfig, err)
		}
	}
	if n.cfg.TLSClientCA != "" && n.cfg.keptPort == nil {
		if err := n.certs.AcceptClients(n.cfg.TLSClientCA); err != nil {
			return fmt.Errorf("%w: %w", ErrConfig, err)
		}
	}
	n.address = n.chooseAddress(ctx)

	// Both checks wait for silent members, so they run side by side.
	var checks errgroup.Group
	checks.Go(func() error { return n.refuseToStartAsClone(ctx) })
	checks.Go(func() error { return n.refuseToStartBesideOldMembers(ctx) })
	if err := checks.Wait(); err != nil {
		return err
	}

	if err = n.openPublicPort(); err != nil {
		return err
	}
	if err = n.openMetricsPort(); err != nil {
		return err
	}
	ln, err := port.Listen(n.cfg.Network, "peer-listen", n.address.ResolveListen(n.cfg.PeerListen))
	if err != nil {
		return err
	}
	n.peerPort = trust.NewPort(ln, n.trust, n.receiveDisplacementNotice, n.log)
	_, peerPort, _ := net.SplitHostPort(ln.Addr().String())
	n.peerAddr = net.JoinHostPort(n.address.Host(), peerPort)
	if err := n.dataDir.SaveLastRun(net.JoinHostPort(n.address.IP().String(), peerPort)); err != nil {
		n.log.Debug("could not store this node's peer address", "error", err) // a full or read-only disk has its own warning
	}
	n.peerNetwork = n.cfg.Network.WithKnownIPs(func(addr string) netip.Addr { return address.FindPeerIP(n.members.KnownPeers(), addr) })
	n.links = n.openLinkMonitor()
	n.dialer = &trust.Dialer{Trust: n.trust, Resolve: n.resolvePeerAddr, Missed: n.markForProbe, Connect: n.links.Connect, Network: n.peerNetwork}
	n.memberClient, n.joinClient = n.dialer.Client(true), n.dialer.Client(false)
	return nil
}

func (n *Node) openGossip(ctx context.Context) (*gossip.Members, error) {
	m, err := gossip.Start(ctx, gossip.Config{
		ID:        n.id(),
		Meta:      n.gossipMeta(n.dataDir.CurrentState().Cluster),
		Bind:      n.address.ResolveListen(n.cfg.GossipListen),
		Advertise: n.address.IP().String(),
		Keys:      n.trust.GossipKeys(),
		Seeds:     n.cfg.Join,
		StatePath: n.dataDir.Path(datadir.KnownPeersFile),
		Timing:    n.cfg.timing().gossip,
		Network:   n.cfg.Network,
		Log:       n.log,
	})
	if errors.Is(err, gossip.ErrAdvertise) && n.cfg.Advertise != "" {
		return nil, fmt.Errorf("--advertise %s: %w", n.cfg.Advertise, err)
	}
	if err != nil {
		return nil, fmt.Errorf("--gossip-listen %s: %w", n.cfg.GossipListen, err)
	}
	return m, nil
}

// gossipMeta returns the node metadata that this node announces in gossip.
func (n *Node) gossipMeta(cluster string) gossip.Meta {
	return gossip.Meta{
		Name: n.cfg.Name, Zone: n.cfg.Zone, Peer: n.peerAddr, Cluster: cluster, Level: n.cfg.announcedLevel(), Machine: n.fingerprint,
		ServesV2Token: true,
	}
}

func (n *Node) openCatalog() (*metadata.Catalog, error) {
	return metadata.Open(metadata.Config{
		Dir:      n.dataDir.Path(datadir.CatalogDir),
		ID:       n.id(),
		Epoch:    n.dataDir.CurrentState().Epoch,
		Listener: n.peerPort.Raft(),
		Dial: func(ctx context.Context, id string) (net.Conn, error) {
			proto := trust.ProtoRaft
			if to, ok := n.members.Ring().Node(id); ok && to.Zone != n.cfg.Zone {
				proto = trust.ProtoRaftDeflated
			}
			return n.dialer.Dial(ctx, id, proto, true)
		},
		IsDiskReadOnly: n.dataDir.HasBeenReadOnly,
		IsMember:       n.dataDir.CurrentState().IsMember(),
		HasPeers:       hasKnownPeers(n.dataDir),
		SoleVoterFile:  n.dataDir.Path(datadir.SoleVoterFile),
		SeedFile:       n.dataDir.Path(datadir.SeedFile),
		IsSeedSetting:  n.cfg.seedSettingFilter(),
		HasSeedImages:  isPausedSite,
		Replaceable:    loadReplaceable,
		IsLinkBroken:   n.isLinkBroken,
		SlowMembers:    n.listSlowMembers,

		Client:        n.dialer.Client(true),
		Body:          n.readManifestBlob,
		Alive:         n.members.Alive,
		OnMembers:     n.onMembersChanged,
		OnSlowTagRead: func(leader string) { n.blobs.CheckZoneOf(leader) }, // nothing reads tags before n.blobs is set
		IsStopping:    n.isStopping.Load,
		OnNamed:       n.prefetch.OnNamed,
		OnLinkChange:  n.prefetch.OnLinkChange,
		OnSites:       n.fleet.OnSites,
		OnTags:        n.fleet.OnTags,
		OnBlobs:       n.census.OnBlobs,
		Untagged:      n.retention,
		MustStay:      n.retention.MustStay,
		KeepDeleted:   func() (time.Duration, error) { return api.KeepDeleted(api.Settings(n.openedCatalog.Load())) },
		OnCommit:      n.latency.observeCommit,
		OnLogged:      n.observeLogWrite,
		Fatal:         n.fail,
		OnOutdated:    n.refuseClientsAsOutdated,
		Outdated:      n.outdatedError(),
		OutAfter:      n.cfg.OutAfter,
		NoVote:        n.cfg.NoVote,
		MinLevel:      uint32(n.cfg.minLevel()),
		Domain:        n.cfg.FailureDomain,
		TagReads:      metadata.TagReads(n.cfg.TagReads),
		Timing:        n.cfg.timing().catalog,
		Now:           n.cfg.catalogClock,
		Log:           n.log,
	})
}

// onMembersChanged passes the member list from Raft to the other components: keys to trust,
// addresses to the dialer, and weights to the ring that places blobs. It fails the node if the node
// has been removed.
func (n *Node) onMembersChanged(members []metadata.Member, c metadata.Cluster) {
	if len(members) == 0 {
		return
	}
	if err := n.cfg.checkLevelHold(members); err != nil {
		n.fail(err)
	}
	n.trust.SetMembers(members)
	n.setLogNames(members)
	n.storeAddrHints(members)
	n.fleet.OnTags("") // site lists depend on the feature level
	roster := make([]gossip.RosterMember, len(members))
	for i, m := range members {
		roster[i] = gossip.RosterMember{ID: m.ID, Zone: m.Zone, Weight: m.Weight, Out: m.Out, Draining: m.Draining, Domain: m.Domain, NoVote: m.NoVote}
		n.wasMember = n.wasMember || m.ID == n.id()
	}
	if n.wasMember && !slices.ContainsFunc(members, func(m metadata.Member) bool { return m.ID == n.id() }) {
		n.fail(ErrRemoved)
		return
	}
	n.members.SetRosterAndGoal(roster, c.Replicas, c.SurviveZone)
	backoff.Wake(n.defaultGoalDue)
}

func (n *Node) storeAddrHints(members []metadata.Member) {
	for _, m := range members {
		n.addrHints.Store(m.ID, m.Address)
	}
}

// resolvePeerAddr returns the address of a node's peer port, from gossip or else from its member
// record. A stale address is harmless, because the TLS handshake verifies the node's identity.
func (n *Node) resolvePeerAddr(id string) (string, bool) {
	if id == n.id() {
		return n.peerPort.Addr().String(), true
	}
	if originals := n.originals.Load(); originals != nil && (*originals)[id] != "" { // gossip leads to a clone
		return (*originals)[id], true
	}
	if addr, ok := n.members.Addr(id); ok {
		return addr, true
	}
	addr, ok := n.addrHints.Load(id)
	if !ok {
		return "", false
	}
	return addr.(string), true
}

func (n *Node) servePeers() {
	n.peerServer = port.NewServer(authorizePeerRequests(n.trust, n.peerRoutes(), n.joinHandler(), n.log), n.log)
	n.peerServer.ConnContext = trust.ConnContext
	n.peerServer.HTTP2.MaxReadFrameSize = 16 << 10 // a handler sees no byte of a frame before the last, so a slow link would look stalled
	n.pushes.Attach(n.peerServer)
	n.running.Go(func() { _ = n.peerServer.Serve(n.peerPort.HTTP()) })
}
