package node

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/findings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) findingsFeature() feature {
	return feature{
		name: "findings",
		sections: &documentSections{
			live: func() []settings.Section {
				return []settings.Section{findings.Section{Catalog: n.catalog}}
			},
			dryRun: func(*mirror.Mirror) []settings.Section {
				return []settings.Section{findings.Section{}}
			},
			addChecks: func(c *api.EntryChecks) { c.Scanning = findings.CheckSetting },
		},
		metrics: n.collectFindingsMetrics,
		warnings: []health.Source{
			health.FromQuery(health.ScanResult, n.findings.ResultWarnings),
			health.FromLines(health.ScanAccess, n.findings.AccessWarnings),
		},
	}
}

func openFindings(n *Node) *findings.Service {
	return findings.New(findings.Config{
		Catalog:     n.catalog,
		Settings:    api.Settings(n.catalog),
		Fleet:       n.fleet,
		Access:      n.auth,
		CheckAccess: n.auth.OperatorManager().CheckAccess,
		ListRuns:    n.machines.ListRuns,
		MatchPins:   n.prefetch.MatchZonePins,
		FindUncached: func(ctx context.Context, images []api.ImageID) map[api.ImageID]bool {
			isMirrored := n.mirror.Names()
			return n.mirror.FindUncached(ctx, slices.DeleteFunc(images, func(i api.ImageID) bool { return !isMirrored(i.Repository) }))
		},
		IsBlocked: func(repo string, d digest.Digest) bool { return oci.IsBlocked(n.blocks.CheckManifest(repo, d)) },
		OpenBlob:  n.blobs.Open,
		Now:       time.Now,
	})
}

func (n *Node) collectFindingsMetrics(out scrape) {
	if !n.isLeader() {
		return
	}
	stats, isKnown := n.findings.ReadStats(context.Background())
	if !isKnown {
		return
	}
	out.gauge("scan_result_old", "1 if the scan result is missing or unusable, most scans have failed, or it or its database is older than warnAfter. Only the leader exports it.",
		boolToFloat(stats.IsUnusable))
	if stats.Scan.Problem != "" {
		return
	}
	out.gauge("scan_last_timestamp_seconds", "When flotilla scan last saved its result. Only the leader exports it.",
		float64(max(0, stats.Scan.Finished.Unix())))
	out.gauge("scan_database_timestamp_seconds", "When the database of the latest scan was built, or 0. Only the leader exports it.",
		float64(max(0, stats.Scan.Database.Unix())))
	for state, images := range stats.ByState {
		out.gauge("scan_images", "Images in the scan result: scanned, empty or failed. Only the leader exports it.",
			float64(images), label{"state", string(state)})
	}
	for severity, images := range stats.BySeverity {
		out.gauge("scan_vulnerable_images", "Images in the scan result, by their most severe finding. Only the leader exports it.",
			float64(images), label{"severity", severity})
	}
}
