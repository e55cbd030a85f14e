package node

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/findings"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) fleetFeature() feature {
	return feature{
		name: "fleet",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.fleet.Section()} },
			dryRun: func(m *mirror.Mirror) []settings.Section {
				centre := fleet.New()
				centre.Connect(fleet.Config{PatternResolver: m.PatternResolver, Log: n.log})
				return []settings.Section{centre.Section()}
			},
			addChecks: func(c *api.EntryChecks) { c.SitePin = fleet.CheckPin },
		},
		jobs: []job{{name: "renew what sites use", interval: n.cfg.timing().housekeepingInterval, run: n.fleet.RenewUse}},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("POST "+fleet.SurveyPath, n.fleet.SurveyHandler(writePeerError))
		},
		metrics: n.collectFleetMetrics,
		warnings: []health.Source{
			health.FromLines(health.Sites, func() []string { return append(n.fleet.Warnings(), n.fleet.TrustWarnings()...) }),
			health.FromLines(health.SitesOutdated, n.fleet.OutdatedWarnings),
			health.FromLines(health.SiteRunningImages, n.fleet.RunningUnstoredWarnings),
			health.FromQuery(health.SiteWithoutImage, func(ctx context.Context) []string { // a site can have sites of its own
				return append(n.site.WithoutImageWarnings(ctx), n.fleet.WithoutImageWarnings()...)
			}),
		},
	}
}

// fleetConfig connects package fleet to the other components, which must all be open.
func (n *Node) fleetConfig() fleet.Config {
	return fleet.Config{
		ID:              n.id(),
		Catalog:         n.catalog,
		Settings:        api.Settings(n.catalog),
		Client:          n.memberClient,
		Alive:           n.members.Alive,
		PatternResolver: n.mirror.PatternResolver,
		SigningKeys:     n.bundles.PublicKeys,
		Directives:      []fleet.DirectiveSource{n.blocks.FillDirectives, fleet.NewIdentitySource(n.bundles.ListOwnKeys)},
		IsTagWaiting:    n.mirror.IsTagWaiting,
		LoadBlocks:      n.blocks.LoadSet,
		ReadWithheld:    findings.ReadRepository,
		Names:           []string{n.cfg.RegistryName, sitelist.NameOfURL(n.cfg.PublicURL)},
		NotePull:        n.pulls.Note,
		StoreLogbook:    n.logbooks.StoreEntries,
		Day:             n.catalog.LinkAge(),
		Log:             n.log,

		EvaluationInterval: n.cfg.timing().siteEvaluationInterval,
		SummaryInterval:    n.cfg.timing().siteSummaryInterval,
	}
}

// collectPullsWithSites implements retention.Config.CollectPulls.
func (n *Node) collectPullsWithSites(ctx context.Context) (unreachable []string, err error) {
	awaitsSites := n.fleet.AwaitsUse()
	n.fleet.RenewUse(ctx)
	unreachable, err = n.pulls.Collect(ctx)
	if awaitsSites {
		unreachable = append(unreachable, "sites")
	}
	return unreachable, err
}
