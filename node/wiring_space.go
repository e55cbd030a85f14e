package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/quota"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) spaceFeature() feature {
	return feature{
		name: "space",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.quotas.Section()} },
			dryRun: func(*mirror.Mirror) []settings.Section {
				return []settings.Section{n.cfg.quotasWithoutMesh().Section()}
			},
			addChecks: func(c *api.EntryChecks) { c.Quota = n.cfg.quotasWithoutMesh().CheckEntry },
		},
		jobs: []job{
			{
				name:     "count new quotas",
				interval: n.cfg.timing().housekeepingInterval,
				trigger:  n.quotas.CountDue,
				isUrgent: true,
				run:      n.quotas.StartMeters,
			},
			{name: "sample the space", interval: n.cfg.timing().housekeepingInterval, run: n.space.Refresh},
		},
		metrics:  n.collectSpaceMetrics,
		warnings: []health.Source{health.FromLines(health.Quotas, n.quotas.Warnings)},
	}
}

func (n *Node) openQuotas() *quota.Service {
	return quota.New(quota.Config{
		Catalog:   n.catalog,
		Settings:  api.Settings(n.catalog),
		ParseSize: ParseSize,
		Log:       n.log,

		SumEarlierReleases: n.retention.SumEarlierReleases,
	})
}

// quotasWithoutMesh returns a service that only validates the quotas of a document.
func (c Config) quotasWithoutMesh() *quota.Service {
	return quota.New(quota.Config{ParseSize: ParseSize})
}

// CheckQuota returns the mistakes in a quota that do not depend on the state of a mesh.
func CheckQuota(q admin.Quota) error { return quota.Check(q) }
