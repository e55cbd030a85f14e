package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// fleetConfig connects package fleet to the other components, which must all be open.
func (n *Node) fleetConfig() fleet.Config {
	return fleet.Config{
		ID:              n.id(),
		Catalog:         n.catalog,
		Settings:        api.Settings(n.catalog),
		Client:          n.memberClient,
		Alive:           n.members.Alive,
		FeatureLevel:    func() uint32 { return api.MeshLevel(n.catalog) },
		PatternResolver: n.mirror.PatternResolver,
		SigningKeys:     n.bundles.PublicKeys,
		Log:             n.log,

		EvaluationInterval: n.cfg.timing().siteEvaluationInterval,
		SummaryInterval:    n.cfg.timing().siteSummaryInterval,
	}
}
