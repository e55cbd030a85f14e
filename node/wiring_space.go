package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/node/internal/quota"
)

func (n *Node) openQuotas() *quota.Service {
	return quota.New(quota.Config{
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		FeatureLevel: func() uint32 { return api.MeshLevel(n.catalog) },
		ParseSize:    ParseSize,
		Log:          n.log,
	})
}

// quotasWithoutMesh returns a service that only validates the quotas of a document.
func (c Config) quotasWithoutMesh() *quota.Service {
	return quota.New(quota.Config{FeatureLevel: c.announcedLevel, ParseSize: ParseSize})
}
