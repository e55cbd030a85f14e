package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// repairFeature reports what repairs and recoveries have done to the data directory.
func (n *Node) repairFeature() feature {
	return feature{
		name:              "repair",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "finish a reseed", interval: healthCheckInterval, run: func(ctx context.Context) {
				if err := finishReseed(ctx, n.catalog, n.site); err != nil {
					n.log.Warn("cannot record that the site has its images again", "error", err)
				}
			}},
		},
		warnings: []health.Source{
			health.FromLines(health.MetadataRepaired, func() []string {
				repairs, _ := n.catalog.Repairs()
				return append(repairs, n.dataDir.RestoredWarnings()...)
			}),
			health.FromLines(health.RecoveryLoss, func() []string {
				_, losses := n.catalog.Repairs()
				return losses
			}),
			health.FromLine(health.MetadataWaiting, func() string { return n.catalog.DescribeWait() }),
			health.FromLine(health.MetadataOutdated, n.outdatedProblem),
			health.FromLines(health.LeaderRefused, func() []string { return n.catalog.DescribeRefusals() }),
		},
	}
}

// restartAcrossReadFailures is Start for a process that has been running. It repeats a start that cannot read the
// metadata, for long enough that a bad sector is repaired.
func restartAcrossReadFailures(ctx context.Context, cfg Config) (*Node, error) {
	const retryInterval, retryTimeout = 5 * time.Second, 2 * time.Minute
	for began := time.Now(); ; {
		n, err := Start(ctx, cfg)
		if !errors.Is(err, metadata.ErrReadFailed) || time.Since(began) > retryTimeout {
			return n, err
		}
		backoff.Sleep(ctx, retryInterval)
		if ctx.Err() != nil {
			return nil, err
		}
	}
}

// stopForReopen stops the node for metadata.ErrReopen, and returns err unless the process must exit instead.
func (n *Node) stopForReopen(err error) error {
	n.log.Warn("restarting the node", "reason", err)
	n.shutdownTimeout = min(n.shutdownTimeout, time.Second) // new clients are refused meanwhile
	if !errors.Is(err, metadata.ErrReadFailed) {
		return cmp.Or(n.stopUnlessStuck(), err)
	}
	if !n.stopWithTimeout() { // the disk may hang
		return fmt.Errorf("%v; the node cannot be stopped", err)
	}
	return err
}

// seedSettingFilter returns metadata.Config.IsSeedSetting. Only a site can get its images again. Its seed omits the
// settings that change with mere use, and those that describe images which it lacks.
func (c Config) seedSettingFilter() func(key string, hasImages bool) bool {
	if c.EdgeOf == "" {
		return nil
	}
	ofUse := []string{"synced/", "retention-progress/", "edge-usage/", "edge-link/", "edge-cost/", "account-use/", "running/", "running-days/"}
	ofImages := []string{"~", "edge-ledger/", "followed/"}
	return func(key string, hasImages bool) bool {
		isPrefix := func(prefix string) bool { return strings.HasPrefix(key, prefix) }
		return !slices.ContainsFunc(ofUse, isPrefix) && (hasImages || !slices.ContainsFunc(ofImages, isPrefix))
	}
}

// isPausedSite is metadata.Config.HasSeedImages. The list of a paused site does not name the release that it serves.
func isPausedSite(catalog *metadata.Catalog) (bool, error) {
	return edge.NewLedgerStore(api.Settings(catalog)).IsPaused()
}

// finishReseed lets a site that has lost its tags collect blobs again: once its list is complete, or does not fit
// beside the old blobs, or the node no longer follows a centre.
func finishReseed(ctx context.Context, catalog *metadata.Catalog, site *edge.Site) error {
	if !catalog.IsReseeded() {
		return nil
	}
	status, err := site.EdgeStatus(ctx)
	hasImages := status.State == admin.EdgeComplete || status.State == admin.EdgeStaged
	if errors.Is(err, oci.ErrNotFound) || hasImages || status.Report.Reason == sitelist.ReasonDiskFull {
		return catalog.FinishReseed()
	}
	return nil
}

// hasKnownPeers is metadata.Config.HasPeers.
func hasKnownPeers(dir *datadir.Dir) bool {
	own := dir.CurrentState()
	return own.IsMember() && slices.ContainsFunc(readKnownPeers(dir.Root), func(p gossip.Peer) bool { return p.ID != own.ID })
}
