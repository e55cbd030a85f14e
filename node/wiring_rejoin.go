package node

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/rejoin"
)

func (n *Node) rejoinFeature() feature {
	return feature{
		name:              "rejoin",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "find an unknown leader", interval: n.cfg.timing().rejoinInterval, run: n.rejoin.Check},
			{name: "drop provisional keys", interval: 10 * time.Second, run: func(context.Context) { n.dropProvisionalKeys() }},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("GET "+rejoin.RosterPath, n.rejoin.RosterHandler(writePeerError))
		},
	}
}

func (n *Node) openRejoin() *rejoin.Service {
	return rejoin.New(rejoin.Config{
		ID:      n.id(),
		Catalog: n.catalog,
		Gossip:  n.members,
		Client:  n.joinClient,
		Mesh: func() (string, metadata.Epoch) {
			state := n.dataDir.CurrentState()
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

// dropProvisionalKeys forgets the member keys from a join or a rejoin once this node's own metadata
// is current, so that a member that is removed later is rejected.
func (n *Node) dropProvisionalKeys() {
	if n.catalog.Proven() && n.Ready() == nil {
		n.trust.SetProvisional(nil)
	}
}
