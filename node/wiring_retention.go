package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/retention"
)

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
