package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/rejoin"
)

func (n *Node) openRejoin() *rejoin.Service {
	silence := 5 * time.Second // longer than an election
	if n.cfg.Quick {
		silence = time.Second
	}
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
		SilenceTimeout: silence,
		Log:            n.log,
	})
}
