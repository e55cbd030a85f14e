package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/retention"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) retentionFeature() feature {
	return feature{
		name: "retention",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.retention.Section()} },
			dryRun: func(*mirror.Mirror) []settings.Section {
				rules := retention.New()
				rules.Connect(retention.Config{FeatureLevel: n.cfg.announcedLevel, LinkAge: n.cfg.Unused, Log: n.log})
				return []settings.Section{rules.Section()}
			},
			addChecks: func(c *api.EntryChecks) { c.Retention = n.cfg.checkRetentionRules },
		},
		jobs:     []job{{name: "apply retention rules", interval: n.cfg.timing().retentionInterval, leaderOnly: true, run: n.retention.RunIfDue}},
		metrics:  n.collectRetentionMetrics,
		warnings: []health.Source{health.FromLines(health.Retention, n.retention.Warnings)},
	}
}

func (c Config) checkRetentionRules(rules []admin.RetentionRule, src *settings.Source) error {
	return retention.CheckRules(rules, src, c.Unused)
}

func (n *Node) newDeleter() *deletion.Deleter {
	return deletion.New(n.catalog, func(isAdmin bool) (p deletion.Protection, err error) {
		if p.IsImmutable, err = auth.ImmutableTags(api.Settings(n.catalog)); err != nil {
			return p, err
		}
		hasCentre, _ := n.mirror.HasCentre()
		return n.siteLedger.ProtectFromClient(p, hasCentre, isAdmin)
	})
}

// retentionConfig connects package retention to the other components. Only the catalog must be open already;
// the others are used later.
func (n *Node) retentionConfig() retention.Config {
	return retention.Config{
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		FeatureLevel: func() uint32 { return api.MeshLevel(n.catalog) },
		Protection:   n.loadTagProtection,
		PinnedTags:   n.loadPinnedTags,
		SiteImages:   n.fleet.SiteImages,
		FormatSize:   FormatSize,
		LinkAge:      n.cfg.Unused,
		Log:          n.log,
	}
}

func (n *Node) loadTagProtection(from settings.Reader) (p deletion.Protection, err error) {
	if p.IsImmutable, err = auth.ImmutableTags(from); err != nil {
		return p, err
	}
	isMirrored, isSynced, err := n.mirror.TagFilters(from)
	if err != nil {
		return p, err
	}
	p.IsMirrored = isMirrored
	p.IsSynced = func(repo, tag string) bool {
		if !isMirrored(repo) {
			return false
		}
		pinned, err := n.prefetch.PinnedTag(repo, tag)
		followsUpstream := pinned.NeedsAllPlatforms || len(pinned.Platforms) > 0
		return err != nil || followsUpstream || isSynced(repo, tag)
	}
	return n.siteLedger.ProtectFromRetention(p)
}

func (n *Node) loadPinnedTags(ctx context.Context) (func(repo, tag string) bool, error) {
	isPinnedForSites, err := n.fleet.PinnedTags(ctx)
	return func(repo, tag string) bool {
		isPinned, _ := n.prefetch.AnyZonePins(repo, []string{tag}) // a pin decides nothing here
		return isPinned || isPinnedForSites(repo, tag)
	}, err
}
