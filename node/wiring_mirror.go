package node

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) mirrorFeature() feature {
	return feature{
		name: "mirror",
		sections: &documentSections{
			live:   n.mirror.Sections,
			dryRun: (*mirror.Mirror).Sections,
			addChecks: func(c *api.EntryChecks) {
				c.Upstream = func(u admin.Upstream) error { _, err := mirror.Check(u); return err }
				c.Sync = mirror.CheckSync
			},
		},
		jobs: []job{
			// A run that a restart has interrupted continues once gossip has found its coordinator.
			{name: "start syncs", interval: time.Minute, firstDelay: 5 * time.Second, run: n.mirror.StartSyncs},
			{name: "finish take-overs", interval: time.Minute, run: n.mirror.FinishTakeOvers},
			{name: "end waits for a minimum age", interval: 5 * time.Second, leaderOnly: true, run: n.mirror.EndWaits},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.Handle("/node/mirror/", n.mirror.Handler(writePeerError))
		},
		metrics: n.collectMirrorMetrics,
		secrets: upstreams.SecretKinds(),
		warnings: []health.Source{
			health.FromLine(health.UpstreamAccount, n.mirror.AccountProblem),
			health.FromLines(health.UpstreamDown, n.unreachableUpstreamWarnings),
			health.FromLines(health.UpstreamSecret, n.upstreamSecretWarnings),
			health.FromLines(health.Upstreams, n.mirror.Warnings),
			health.FromLines(health.Syncs, n.mirror.SyncWarnings),
		},
	}
}

func (n *Node) openMirror() *mirror.Mirror {
	return mirror.New(mirror.Config{
		ID:         n.id(),
		Zone:       n.cfg.Zone,
		Outside:    !n.cfg.NoOutside,
		Version:    n.cfg.Version,
		Network:    n.cfg.Network,
		Catalog:    mirrorCatalog{n.catalog},
		Ring:       n.members.Ring,
		Held:       n.disk.CanRead,
		Client:     n.memberClient,
		Seal:       n.sealer.Seal,
		Unseal:     n.sealer.Unseal,
		Immutable:  func(repo, tag string) bool { return n.auth.Immutable(repo, tag) },
		Pinned:     n.prefetch.AnyZonePins,
		PinnedTag:  n.prefetch.PinnedTag,
		SiteList:   n.siteLedger,
		Blocks:     n.blocks,
		SiteLimits: func() (int64, error) { return n.site.BackgroundLimits() },
		Pause:      n.cfg.timing().mirrorRetryDelay,
		Rate:       n.cfg.sizes.repairRate,
		Log:        n.log,

		RecentPulls:       n.recentPulls,
		RankPollers:       func() []string { return n.site.RankPollers() },
		IsSiteMetered:     func() bool { return n.site.IsMetered() },
		IsCentreLocal:     func() bool { return n.site.IsCentreLocal() },
		IsReadOnly:        n.catalog.IsReadOnly,
		RoomWaiter:        n.bucket.RoomWaiter,
		AnonymousPatterns: n.anonymousPullPatterns,
		AdviseOnUpstream:  n.reviewUpstream,
		IsOpenIn:          func(from settings.Reader) (bool, error) { return n.auth.IsOpenIn(from) },
		Public:            func(repo string) bool { return n.auth.IsReadableByAllClients(repo) },
		Linking:           n.catalog.Linking,
		Locate: func(ctx context.Context, ds []digest.Digest) (map[digest.Digest][]string, bool) {
			found, err := n.blobs.Where(ctx, ds)
			return found.Holders, err == nil && len(found.Silent) == 0
		},
		LookUpInBucket: func(ctx context.Context, d digest.Digest) (isSaved, isReadable bool) {
			return n.bucket.Has(d), n.bucket.IsReadable(ctx, d)
		},
		HasLiveCopy:      n.reportIfMissing(func(ctx context.Context, d digest.Digest) bool { return n.blobs.HasLiveCopy(ctx, d) }),
		HasProvenCopy:    n.reportIfMissing(func(ctx context.Context, d digest.Digest) bool { return n.blobs.HasProvenCopy(ctx, d) }),
		DateTags:         n.retention.DateMigratedTags,
		HasRetention:     n.retention.HasRules,
		FindNeeded:       n.findNeededBlobs,
		Protection:       n.protection,
		Touch:            func(d digest.Digest) { n.disk.Touch(d) },
		ChooseImage:      n.chooseMirroredImage,
		RuntimePullDelay: n.cfg.runtimePullDelay,
		ProvenanceDir:    n.dataDir.Path("provenance"),
	})
}

// mirrorCatalog exempts the mirror's writes from the wait for a second zone. Upstreams can supply
// these images again, and their pulls must go on while other zones are down. For the same reason, a
// recovery that drops them has lost nothing.
type mirrorCatalog struct{ *metadata.Catalog }

func (c mirrorCatalog) PutManifest(ctx context.Context, p metadata.Put) error {
	return c.Catalog.PutManifest(metadata.WithAutomatic(metadata.WithSingleZone(ctx)), p)
}

func (c mirrorCatalog) DeleteTag(ctx context.Context, repo, tag string) (everywhere bool, err error) {
	return c.Catalog.DeleteTag(metadata.WithAutomatic(metadata.WithSingleZone(ctx)), repo, tag)
}

// bundleMirror implements bundle.Mirror. An export is no pull, so a new tag waits for its minimum age.
type bundleMirror struct{ *mirror.Mirror }

func (m bundleMirror) Manifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, string, error) {
	return m.ManifestOfAge(ctx, repo, ref)
}

// Upstreams implements api.UpstreamKeeper. It replaces the coordinators' IDs by names.
func (n *Node) Upstreams(ctx context.Context) ([]admin.UpstreamStatus, error) {
	all, err := n.mirror.Upstreams(ctx)
	names := n.nodeNames()
	for i := range all {
		all[i].Coordinator = names[all[i].Coordinator].Name
	}
	return all, err
}

// SyncStatus implements api.Syncer. It replaces node IDs by names.
func (n *Node) SyncStatus(ctx context.Context) (admin.SyncsStatus, error) {
	status, err := n.mirror.SyncStatus(ctx)
	names := n.nodeNames()
	for i := range status.Syncs {
		status.Syncs[i].Node = names[status.Syncs[i].Node].Name
	}
	return status, err
}

// anonymousPullPatterns returns the patterns of the repositories that clients without a login may pull.
func (n *Node) anonymousPullPatterns() []string {
	if !n.auth.HasAccounts() {
		return []string{"**"}
	}
	policy, _, _ := n.auth.Document() // a policy that cannot be read allows nothing
	return policy.Anonymous.Pull
}

// reviewUpstream refuses an upstream that would supply tags which need a signature.
func (n *Node) reviewUpstream(p *settings.Plan, u admin.Upstream, folder string) error {
	if err := signing.CheckNotMirrored(p); err != nil {
		return err
	}
	return n.adviseOnAnonymousPulls(p, u, folder)
}

// adviseOnAnonymousPulls says how to open the images of u, if clients need a login for them once p is committed.
func (n *Node) adviseOnAnonymousPulls(p *settings.Plan, u admin.Upstream, folder string) error {
	if u.ExpectLogin || upstreams.MirrorsAllPrivateImages(u) {
		return nil
	}

	repo := folder + "/any/any"
	names := folder + "/**"
	if u.Host == "*" {
		repo, names = "any/any", "**"
	}
	isPublic, err := n.auth.IsPublicAfter(p, repo)
	if err != nil {
		return err
	}
	if !isPublic {
		p.Warnf(`only accounts that may pull %s get its images; for anybody to get them, the access policy needs anonymous: {pull: ["%[1]s"]}: `+
			"run flotilla get --all >mesh.yaml, add that to the file, and run flotilla apply -f mesh.yaml", names)
	}
	return nil
}

// upstreamSecretWarnings warns of the passwords and keys that this node's secrets cannot decrypt.
func (n *Node) upstreamSecretWarnings() (lines []string) {
	for _, h := range n.mirror.UpstreamHealth() {
		if unreadable, ok := errors.AsType[*oci.Error](h.SecretError); ok {
			lines = append(lines, unreadable.Message)
		}
	}
	slices.Sort(lines)
	return lines
}

// unreachableUpstreamWarnings warns of the upstreams that do not answer this node.
func (n *Node) unreachableUpstreamWarnings() (lines []string) {
	for _, reason := range n.mirror.ListUnreachable() {
		lines = append(lines, "the upstream "+reason+" (seen at "+n.cfg.Name+"); the mesh's copies are served, and other images need a node that reaches it")
	}
	slices.Sort(lines)
	return lines
}
