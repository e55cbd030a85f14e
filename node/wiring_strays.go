package node

import (
	"context"
	"fmt"
	"net"

	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/trust"
)

func (n *Node) straysFeature() feature {
	return feature{
		name:              "strays",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "look for unknown members", interval: n.cfg.timing().memberProbeInterval, leaderOnly: true, run: n.checkForUnknownMembers},
			{name: "prefer originals to their clones", interval: n.cfg.timing().rejoinInterval, run: func(ctx context.Context) {
				originals := n.clones.FindOriginals(ctx)
				n.originals.Store(&originals)
			}},
		},
		warnings: []health.Source{health.FromLines(health.StrayNode, n.strays.DescribeStrays)},
	}
}

// refuseToStartAsClone must run before any port is open. It lets a site of one node start, because a clone of that can
// harm no member, and the centre reports it.
func (n *Node) refuseToStartAsClone(ctx context.Context) error {
	state := n.dataDir.CurrentState()
	if state.MeshID() == "" || (n.cfg.EdgeOf != "" && !hasKnownPeers(n.dataDir)) {
		return nil
	}
	lastAddr, isRecovered := n.dataDir.LoadLastRun()
	lastHost, lastPort, _ := net.SplitHostPort(lastAddr)
	_, port, _ := net.SplitHostPort(n.cfg.PeerListen)
	hasMoved := lastHost != n.address.IP().String() || (port != lastPort && port != "0")
	err := n.prober.CheckStart(ctx, stray.Start{
		Name: n.cfg.Name, Mesh: state.MeshID(), Epoch: state.Epoch, LastAddr: lastAddr, Peers: readKnownPeers(n.cfg.Data),
		IsRecoveredElsewhere: isRecovered && hasMoved,
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return nil
}

// failIfClone stops a node whose original answers only after the start.
func (n *Node) failIfClone(ctx context.Context) {
	announce := func() {
		if !n.address.IsGuess() {
			_ = n.catalog.Join(ctx, n.selfMember()) // repeated until the record has the address
		}
	}
	if err := n.clones.WatchOldAddress(ctx, n.peerAddr, n.members.Address(), n.cfg.timing().memberProbeInterval, announce); err != nil {
		n.fail(fmt.Errorf("%w: %w", ErrConfig, err))
	}
}

// queueLaterEpoch passes a member of a later epoch to failOnLaterEpoch, without delaying the handshake.
func (n *Node) queueLaterEpoch(member trust.Identity) {
	select {
	case n.laterEpochs <- member:
	default: // the next handshake reports it again
	}
}
