package node

import "github.com/flotilla-registry/flotilla/node/internal/failover"

func (n *Node) failoverFeature() feature {
	f := feature{name: "failover"}
	if n.cfg.Managed { // other nodes do not act on --recover, and only report their logs
		f.jobs = []job{{name: "recover on request", interval: n.cfg.timing().failoverInterval, run: n.failover.Check}}
	}
	return f
}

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
