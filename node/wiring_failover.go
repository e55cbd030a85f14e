package node

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

func (n *Node) openFailover(records *failover.Records) *failover.Service {
	settle, incomplete := 10*time.Second, 2*time.Minute // longer than an election, and than the start of a pod
	if n.cfg.Quick {
		settle, incomplete = time.Second, 2*time.Second
	}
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
		SettleDelay:     settle,
		IncompleteDelay: incomplete,
		Log:             n.log,
	})
}

// checkFailover lets a managed node act on --recover. Other nodes only report their logs.
func (n *Node) checkFailover(ctx context.Context) {
	if n.cfg.Managed {
		n.failover.Check(ctx)
	}
}
