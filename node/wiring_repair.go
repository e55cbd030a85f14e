package node

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// repairFeature reports what repairs and recoveries have done to the data directory.
func (n *Node) repairFeature() feature {
	return feature{
		name: "repair",
		jobs: []job{{name: "finish a reseed", interval: healthCheckInterval, run: func(ctx context.Context) {
			if err := finishReseed(ctx, n.catalog, n.site); err != nil {
				n.log.Warn("cannot record that the site has its images again", "error", err)
			}
		}}},
		warnings: []health.Source{
			health.FromLines(health.MetadataRepaired, func() []string {
				complete, _ := n.catalog.Repairs()
				return append(complete, n.dataDir.RestoredWarnings()...)
			}),
			health.FromLines(health.RecoveryLoss, func() []string {
				_, lossy := n.catalog.Repairs()
				return append(lossy, n.dataDir.LostChangesWarnings()...)
			}),
		},
	}
}

// seedSettingFilter returns metadata.Config.IsSeedSetting. Only a site can get its images again. Its seed omits the
// settings that describe stored images, and those that change with mere use.
func (c Config) seedSettingFilter() func(key string) bool {
	if c.EdgeOf == "" {
		return nil
	}
	omitted := []string{
		"~", "edge-ledger/", "followed/", "synced/", "retention-progress/",
		"edge-usage/", "account-use/", "running/", "running-days/",
	}
	return func(key string) bool {
		return !slices.ContainsFunc(omitted, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	}
}

// finishReseed lets a site that has lost its tags collect blobs again: once its list is complete, or does not fit
// beside the old blobs, or the node no longer follows a centre.
func finishReseed(ctx context.Context, catalog *metadata.Catalog, site *edge.Site) error {
	if !catalog.IsReseeded() {
		return nil
	}
	status, err := site.EdgeStatus(ctx)
	if errors.Is(err, oci.ErrNotFound) || status.State == admin.EdgeComplete || status.Report.Reason == sitelist.ReasonDiskFull {
		return catalog.FinishReseed()
	}
	return nil
}
