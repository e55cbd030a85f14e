package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

func (n *Node) openFailover(records *failover.Records) *failover.Service {
	return failover.New(failover.Config{
		ID:              n.id(),
		Name:            n.cfg.Name,
		Zone:            n.cfg.Zone,
		Request:         n.cfg.Recover,
		Records:         records,
		Catalog:         n.catalog,
		Peers:           n.members.Peers,
		Client:          n.joinClient,
		Restart:         func() { n.fail(errRecoveryDue) },
		SettleDelay:     n.cfg.timing().failoverSettleDelay,
		IncompleteDelay: n.cfg.timing().failoverIncompleteDelay,
		Log:             n.log,
	})
}

// checkFailover lets a managed node act on --recover. Other nodes only report their logs.
func (n *Node) checkFailover(ctx context.Context) {
	if n.cfg.Managed {
		n.failover.Check(ctx)
	}
}
