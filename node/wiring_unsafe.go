package node

import (
	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
)

// unsafeSettingsFeature warns of the stored settings that would be refused as new ones.
func (n *Node) unsafeSettingsFeature() feature {
	var cache settings.Cache[[]string]
	listWarnings := func() []string {
		store := api.Settings(n.catalog)
		lines, _ := cache.Get(store.Version, func() ([]string, error) { // the health check reports the error
			return settings.DescribeUnsafe(store, n.mirror.FindUnsafe, n.auth.FindUnsafe, signing.FindUnsafe)
		})
		return lines
	}

	return feature{
		name:     "unsafe settings",
		warnings: []health.Source{health.FromLines(health.SettingsUnsafe, listWarnings)},
	}
}
