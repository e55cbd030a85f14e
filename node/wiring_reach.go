package node

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/reach"
	"github.com/flotilla-registry/flotilla/node/trust"
)

func (n *Node) linksFeature() feature {
	return feature{
		name: "links",
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc(reach.RelayPattern, n.links.ServeRelay)
		},
		metrics:  n.collectLinkMetrics,
		warnings: []health.Source{health.FromLines(health.MemberSlow, n.slowMemberWarnings)},
	}
}

// openLinkMonitor returns the monitor through which n.dialer opens its connections. The monitor
// reaches relays with a dialer of its own, so that a tunnel never runs inside another.
func (n *Node) openLinkMonitor() *reach.Monitor {
	direct := &trust.Dialer{Trust: n.trust, Resolve: n.resolvePeerAddr, Network: n.peerNetwork}
	probeDisk := n.probeLogDisk
	if n.cfg.probeDisk != nil {
		probeDisk = n.cfg.probeDisk
	}
	return reach.New(reach.Config{
		ID:      n.id(),
		Resolve: n.resolvePeerAddr,
		DialTCP: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return n.peerNetwork.Dial(ctx, network.Peer, addr)
		},
		DialHTTP: func(ctx context.Context, id string) (net.Conn, error) {
			return direct.Dial(ctx, id, trust.ProtoHTTP, true)
		},
		Handshake: func(ctx context.Context, c net.Conn, size int) error {
			_, err := n.trust.Handshake(ctx, tls.Client, c, listPaddedProtocols(size), func(trust.Identity, string) error { return nil })
			return err
		},
		ProbeDisk: probeDisk,
		Timing:    n.cfg.timing().links,
		Log:       n.log,
	})
}

// probeLogDisk syncs one byte beside the Raft log, which may be on another disk than the blobs. It ignores errors: a disk
// that refuses writes is not slow, and other checks report it.
func (n *Node) probeLogDisk() {
	name := filepath.Join(n.dataDir.Path(datadir.CatalogDir), "probe-sync") // fixed, so that crashes do not accumulate files
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer os.Remove(name)
	defer f.Close()
	_, _ = f.Write([]byte{0})
	_ = f.Sync()
}

// listPaddedProtocols returns the protocols of a probe, and enough unknown ones for a ClientHello of size bytes.
func listPaddedProtocols(size int) []string {
	const minHelloSize, maxNameLength = 1300, 255 // the key share of ML-KEM alone has 1,216 bytes
	protocols := []string{trust.ProtoCall, trust.ProtoHTTP}
	for missing := size - minHelloSize; missing > 0; missing -= maxNameLength {
		protocols = append(protocols, strings.Repeat("-", min(missing, maxNameLength)))
	}
	return protocols
}

// runLinkMonitor supplies n.links with the state of Raft and gossip until ctx ends.
func (n *Node) runLinkMonitor(ctx context.Context) {
	n.links.Run(ctx, func() reach.Mesh {
		raft := n.catalog.Status()
		alive := n.members.Alive()
		current := reach.Mesh{Leader: raft.Leader, LeaderSilence: raft.LastContact}
		for _, m := range n.catalog.Members() {
			current.Members = append(current.Members, reach.Member{
				ID: m.ID, Zone: m.Zone, IsVoter: slices.Contains(raft.Voters, m.ID), HasWeight: m.Weight > 0,
				IsUp: slices.Contains(alive, m.ID), Report: n.members.Report(m.ID),
			})
		}
		return current
	}, n.members)
}

func (n *Node) observeLogWrite(took time.Duration) {
	n.latency.observeLogWrite(took)
	n.links.ObserveLogWrite(took)
}

// isLinkBroken reports whether member from cannot connect to member to. This node knows at once that it has no file
// descriptors, whereas probes need half a minute.
func (n *Node) isLinkBroken(from, to string) bool {
	isOutbound := from == n.id() && to != from
	return n.links.View().IsBroken(from, to) || (isOutbound && isOutOfDescriptors())
}

// listSlowMembers returns the IDs of the members that should not lead.
func (n *Node) listSlowMembers() (ids []string) {
	for _, o := range n.links.Outliers() {
		ids = append(ids, o.ID)
	}
	return ids
}

// slowMemberWarnings names the members that this node finds much slower than the others.
func (n *Node) slowMemberWarnings() (lines []string) {
	names := n.nodeNames()
	for _, o := range n.links.Outliers() {
		if member, ok := names[o.ID]; ok {
			lines = append(lines, o.Describe(member.Name))
		}
	}
	for _, id := range n.blobs.SlowHolders() {
		if member, ok := names[id]; ok {
			lines = append(lines, member.Name+" sends blobs much more slowly than their other holders; check its link and its disk")
		}
	}
	return lines
}
