package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/bundle"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func (n *Node) bundlesFeature() feature {
	return feature{
		name:     "bundles",
		secrets:  bundle.SecretKinds(),
		warnings: []health.Source{health.FromLine(health.BundleKey, n.bundles.KeyProblem)},
	}
}

// openBundles connects package bundle to the lists of the centre and to the applier of the site.
func (n *Node) openBundles() *bundle.Service {
	return bundle.New(bundle.Config{
		Catalog:      n.catalog,
		Settings:     api.Settings(n.catalog),
		Blobs:        n.blobs,
		Deltas:       n.blobs,
		Disk:         n.disk,
		Mirror:       bundleMirror{n.mirror},
		Lists:        n.fleet,
		Applier:      n.siteLists,
		Sealer:       n.sealer,
		Prefetcher:   n.prefetch,
		IsFromList:   n.siteLedger.IsCurrentImage,
		ReadManifest: n.readManifestBlob,
		IsImmutable:  func(repo, tag string) bool { return n.auth.Immutable(repo, tag) },
		Storage: func() (share float64, hasCache bool) {
			members := max(1, len(n.catalog.Members()))
			share = min(1, float64(n.catalog.Cluster().Replicas)/float64(members))
			return share, members > 1 || len(n.mirror.UpstreamRevisions()) > 0
		},
		BuildReceipt: func(ctx context.Context) (admin.Receipt, error) { return n.site.BuildReceipt(ctx) },
		FormatSize:   admin.FormatSize,
		Log:          n.log,

		CheckFromCentre: n.mirror.CheckFromCentre,
	})
}
