package node

import (
	"context"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/findings"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
	"github.com/flotilla-registry/flotilla/node/internal/pulls"
	"github.com/flotilla-registry/flotilla/node/internal/retention"
	"github.com/flotilla-registry/flotilla/node/internal/running"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) retentionFeature() feature {
	return feature{
		name: "retention",
		sections: &documentSections{
			live: func() []settings.Section { return []settings.Section{n.retention.Section()} },
			dryRun: func(*mirror.Mirror) []settings.Section {
				rules := retention.New()
				rules.Connect(retention.Config{LinkAge: n.cfg.Unused, Log: n.log})
				return []settings.Section{rules.Section()}
			},
			addChecks: func(c *api.EntryChecks) { c.Retention = n.cfg.checkRetentionRules },
		},
		jobs: []job{
			{name: "apply retention rules", interval: n.cfg.timing().retentionInterval, leaderOnly: true, run: n.retention.RunIfDue},
			{name: "record pulls", interval: n.cfg.timing().housekeepingInterval, run: n.flushPulls},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("POST "+pulls.FlushPath, n.pulls.FlushHandler(writePeerError))
		},
		metrics:  n.collectRetentionMetrics,
		warnings: []health.Source{health.FromLines(health.Retention, n.retention.Warnings)},
	}
}

func (c Config) checkRetentionRules(rules []admin.RetentionRule, src *settings.Source) error {
	return retention.CheckRules(rules, src, c.Unused)
}

func (n *Node) newDeleter() *deletion.Deleter {
	d := deletion.New(n.catalog, func(isAdmin bool) (deletion.Protection, error) {
		p, err := n.protection.Load()
		if err != nil {
			return p, err
		}
		p.IsSynced = nil // a person may delete a tag that the next run brings back
		hasCentre, _ := n.mirror.HasCentre()
		return n.siteLedger.ProtectFromClient(p, hasCentre, isAdmin)
	})
	d.LoadReasons = func(ctx context.Context) (deletion.Protection, deletion.Criteria, error) {
		p, criteria, err := n.retention.LoadReasons(ctx)
		if err != nil {
			return p, criteria, err
		}

		// Retention's answer for reads may be seconds old, and a deletion must spare what a site has just got.
		p.IsAtSite, err = n.fleet.SiteImages(ctx)
		return p, criteria, err
	}
	return d
}

func (n *Node) openPullRecorder() *pulls.Recorder {
	return pulls.Open(pulls.Config{
		ID:      n.id(),
		Catalog: n.catalog,
		Client:  n.memberClient,
		File:    n.dataDir.Path("pulls.json"),
		Day:     n.catalog.LinkAge(),
		Log:     n.log,
	})
}

func (n *Node) notePull(repo string, d digest.Digest) {
	n.pulls.Note(repo, d)
	n.recentPulls.Note(repo, d)
}

func (n *Node) flushPulls(ctx context.Context) {
	if err := n.pulls.Flush(ctx); err != nil && ctx.Err() == nil {
		n.log.Debug("pulls are not recorded yet; retrying", "error", err)
	}
}

// retentionConfig connects package retention to the other components. The catalog, the mirror and the recorder of
// pulls must be open already; the others are used later.
func (n *Node) retentionConfig() retention.Config {
	return retention.Config{
		Catalog:             n.catalog,
		Settings:            api.Settings(n.catalog),
		Protection:          n.loadProtection,
		CollectPulls:        n.collectPullsWithSites,
		SiteImages:          n.fleet.SiteImages,
		PlannedKeepUntagged: func(p *settings.Plan) time.Duration { return api.PlannedKeepUntagged(p, n.catalog) },
		BuildTime:           n.readBuildTime,
		FormatSize:          admin.FormatSize,
		LinkAge:             n.cfg.Unused,
		Log:                 n.log,
	}
}

// loadProtection returns all that the settings in from protect against the mesh's own housekeeping. Nothing else
// builds a Protection, so a new reason reaches every deleter.
func (n *Node) loadProtection(from settings.Reader) (p deletion.Protection, err error) {
	if p.IsImmutable, err = auth.ImmutableTags(from); err != nil {
		return p, err
	}
	isMirrored, isSynced, err := n.mirror.TagFilters(from)
	if err != nil {
		return p, err
	}
	p.IsMirrored, p.IsSynced = isMirrored, func(repo, tag string) bool { return isMirrored(repo) && isSynced(repo, tag) }
	for _, describe := range []func(settings.Reader) ([]string, error){auth.DescribeImmutable, n.mirror.DescribeTagFilters} {
		lines, err := describe(from)
		p.Basis = append(p.Basis, lines...)
		if err != nil {
			return p, err
		}
	}
	resolve, err := n.mirror.PatternResolver(from)
	if err != nil {
		return p, err
	}
	if p.Blocks, err = n.blocks.LoadSet(); err != nil {
		return p, err
	}
	if p, err = prefetch.ProtectPinned(p, from, resolve); err != nil {
		return p, err
	}
	if p, err = offer.Protect(p, from); err != nil {
		return p, err
	}
	keepReleases, err := api.KeepReleases(from)
	if err != nil {
		return p, err
	}
	p = p.WithKeptReleases(keepReleases)
	if p, err = findings.Protect(p, from); err != nil {
		return p, err
	}
	if p, err = running.Protect(p, from); err != nil {
		return p, err
	}
	if p, err = mirror.ProtectWaiting(p, from); err != nil {
		return p, err
	}
	return n.siteLedger.ProtectFromRetention(p)
}

// reasonsTimeout limits how long eviction waits to learn which images the sites serve.
const reasonsTimeout = 2 * time.Second

// findNeededBlobs implements mirror.Config.FindNeeded. Pulls do not count, because eviction goes by the last
// use of each blob anyway. Nor do pins of whole repositories, which release a mirrored image when its tag moves.
func (n *Node) findNeededBlobs(blobs []digest.Digest) (isNeeded []bool, _ error) {
	ctx, cancel := context.WithTimeout(context.Background(), reasonsTimeout)
	defer cancel()
	protection, _, err := n.retention.LoadReasons(ctx)
	if err != nil {
		return nil, err
	}
	err = n.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		isNeeded, err = protection.FindNeededBlobs(view, blobs, deletion.Criteria{IgnoresRepositoryPins: true})
		return err
	})
	return isNeeded, err
}

// readBuildTime reads the configs of an image through the mesh, and never from an upstream.
func (n *Node) readBuildTime(ctx context.Context, repo string, d digest.Digest) (time.Time, error) {
	return inspect.ReadBuildTime(ctx, d, metadata.NewLoader(n.catalog, repo, n.readManifestBlob), n.readManifestBlob)
}

// readKeepDeleted returns ClusterStatus.KeepDeleted, which is also zero if the settings cannot be read.
func (n *Node) readKeepDeleted() time.Duration {
	keep, err := n.catalog.KeepDeleted()
	if err != nil {
		return 0
	}
	return keep
}

// describeCluster returns the identity and the settings of the mesh. It omits a setting that cannot be read.
func (n *Node) describeCluster(c metadata.Cluster) admin.ClusterStatus {
	s := admin.ClusterStatus{
		ID: c.ID, Epoch: c.Epoch.String(), Replicas: c.Replicas, AllowSparse: c.AllowSparse, UntaggedAfter: c.UntaggedAfter,
		KeepDeleted: n.readKeepDeleted(), Survive: survivalGoal(c), IsSurviveDefault: n.isGoalDefault(), MainZone: c.MainZone,
		Open: n.auth.Openness() != auth.Closed,
	}
	protection, err := n.protection.Load()
	if err == nil {
		err = n.catalog.ViewTags(func(view *metadata.TagView) (err error) {
			s.KeepReleases, s.IsKeepReleasesDefault, err = protection.CountSiteReleases(view)
			return err
		})
	}
	if err != nil {
		n.log.Debug("cannot read the setting keepReleases", "error", err)
	}
	return s
}
