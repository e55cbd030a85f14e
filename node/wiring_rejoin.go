package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/rejoin"
)

func (n *Node) openRejoin() *rejoin.Service {
	return rejoin.New(rejoin.Config{
		ID:      n.id(),
		Catalog: n.catalog,
		Gossip:  n.members,
		Client:  n.joinClient,
		Mesh: func() (string, metadata.Epoch) {
			state := n.dataDir.currentState()
			return state.Cluster, state.Epoch
		},
		TrustMembers: func(members []metadata.Member) {
			n.trust.SetProvisional(members)
			n.storeAddrHints(members)
		},
		FetchGossipAddr: func(ctx context.Context, id string) (string, error) {
			hello, err := n.fetchHello(ctx, id)
			return hello.Gossip, err
		},
		SilenceTimeout: n.cfg.timing().rejoinSilenceTimeout,
		Log:            n.log,
	})
}
