package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) servePublic(audit *slog.Logger) error {
	deleter := n.newDeleter()
	upstreams := mirrorAdmin{Mirror: n.mirror, node: n}
	h, err := api.New(api.Config{
		Node:    n.cfg.Name,
		Blobs:   n.blobs,
		Uploads: n.blobs,
		Catalog: n.catalog,
		Health:  n,
		Room:    n.checkDisk,
		Status:  func(ctx context.Context, digests bool) any { return n.statusForClient(ctx, digests) },
		Sites:   n.prefetch,
		Web:     n.webMeshProvider(),
		Latest:  n.prefetch.Holdings,
		Admin: api.Admin{
			Check:          func(token string) error { return n.trust.CheckToken(token, time.Now()) },
			Members:        n,
			Collector:      n,
			Archive:        n.archiver,
			Checker:        n,
			Pinner:         n.prefetch,
			UpstreamKeeper: upstreams,
			Syncer:         upstreams,
			Dropper:        n,
			Tuner:          n,

			ZoneTuner: n.catalog,
			Broken:    n.newBrokenImageService(),
			Bundles:   n.bundles,
			Switch:    n.mirror,
			Deleter:   deleter,
			Undeleter: deleter,
			Explainer: n.retention,
			Retention: n.retention,
			Site:      n.site,
			Quotas:    n.quotas,
			Webhooks:  n.webhooks,
			Verifier:  n.verifier,
			Blocks:    n.blocks,
			Releases:  n.newReleaseService(),
			Forecast:  n.newForecastService().Forecast,
			Secrets:   n.secrets,
			Machines:  n.machines,
			Findings:  n.findings,
			Bucket:    n.bucket,
			Failover:  n.failover,
			Logbooks:  n.logbooks,
			Sections:  n.featureSections(),

			MirrorEditor:     n.mirror,
			WebhookEditor:    n.webhooks,
			WriteDiagnostics: n.diagnostics.WriteArchive,
			DescribeNeeds:    n.verifier.DescribeNeeds,
			IsTagOmitted:     n.siteLists.IsTagOmitted,
		},
		Auth:       n.auth,
		Fleet:      n.fleet,
		Mirror:     n.mirror,
		Deltas:     n.blobs.ServeDelta,
		Audit:      audit,
		AuditPulls: n.cfg.AuditPulls,
		Metrics:    n.publicMetricsHandler(),

		MaxSitePolls:     n.clients.MaxSitePolls(),
		MaxSiteDownloads: n.clients.MaxSiteDownloads(),
		RequestMemory:    n.clients.RequestMemory(),
		RequestFiles:     n.clients.RequestFiles(),
		IdleUploadBytes:  n.sumIdleUploadBytes,
		RedactedMetrics:  n.metrics.redactedHandler(),
		TrustedProxies:   n.cfg.trustedProxies,
		RegistryName:     n.cfg.RegistryName,
		Outcomes:         n.outcomes,
		CheckFitness:     n.fitness.Check,
		OnPull:           n.notePull,
		OpenLocal:        n.disk.Open,
		NewScratch: func(ctx context.Context, r io.Reader, size int64) (api.Scratch, error) {
			return n.disk.OptionalScratch(ctx, r, size)
		},
		Inspect: inspect.Options{ObserveRead: n.metrics.observeInspectRead},
		Observe: func(s api.Served) {
			n.shutdownDelay.observeRequest(s)
			n.overload.observeRequest(s)
			n.metrics.observe(s)
		},
		Log: n.log,
	})
	if err != nil {
		return fmt.Errorf("public port: %w", err)
	}
	n.attachToPublicPort(n.rejectWhileDisplaced(rejectUntilApplied(n.applier, n.releaseClientsWhileYielding(n.bucket.LetWritesWait(h)))))
	n.log.Info("serving", "name", n.cfg.Name, "id", n.id(), "zone", n.cfg.Zone, "listen", n.publicLn.Addr().String(), "peers", n.peerAddr, "gossip", n.members.Address(), "data", n.cfg.Data)
	return nil
}

// mirrorAdmin gives the admin API the upstreams and syncs of the mirror. Its reports come from the node, because
// the mirror knows members only by their IDs.
type mirrorAdmin struct {
	*mirror.Mirror
	node *Node
}

// Upstreams implements api.UpstreamKeeper.
func (m mirrorAdmin) Upstreams(ctx context.Context) ([]admin.UpstreamStatus, error) {
	return m.node.Upstreams(ctx)
}

// AddUpstream implements api.UpstreamKeeper.
func (m mirrorAdmin) AddUpstream(ctx context.Context, actor string, u admin.Upstream, edit admin.UpstreamEdit) (admin.UpstreamChange, error) {
	return m.Add(ctx, actor, u, edit)
}

// RemoveUpstream implements api.UpstreamKeeper.
func (m mirrorAdmin) RemoveUpstream(ctx context.Context, actor, host string) (admin.UpstreamChange, error) {
	return m.Remove(ctx, actor, host)
}

// SyncStatus implements api.Syncer.
func (m mirrorAdmin) SyncStatus(ctx context.Context) (admin.SyncsStatus, error) {
	return m.node.SyncStatus(ctx)
}
