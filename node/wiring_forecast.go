package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/bundle"
	"github.com/flotilla-registry/flotilla/node/internal/forecast"
)

// newForecastService connects package forecast to the other components. They must be open.
func (n *Node) newForecastService() *forecast.Service {
	return forecast.New(forecast.Config{
		Catalog:           n.catalog,
		Blobs:             n.blobs,
		Manifests:         bundle.StoredManifests{Catalog: n.catalog, ReadManifest: n.readManifestBlob},
		ResolveMirrored:   n.mirror.Resolve,
		MayUseAsDeltaBase: api.NewDeltaBaseRule(n.catalog, n.mirror),
		CheckPlatform:     n.mirror.CheckPlatform,
		ClassifyReceivers: n.fleet.ClassifyReceivers,
	})
}
