package node

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

func (n *Node) edgeFeature() feature {
	return feature{
		name: "edge",
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("GET "+edge.PeerPath, n.site.ServePeer)
			mux.HandleFunc("POST "+cost.PeerPath, n.downloads.ServePeer)
		},
		metrics:  n.collectEdgeMetrics,
		secrets:  edge.SecretKinds(),
		warnings: []health.Source{health.FromQuery(health.Edge, n.site.Warnings)},
	}
}

// siteListConfig connects the component that applies site lists. Every mesh has one, even if it is not a
// site, because bundles use it too.
func (n *Node) siteListConfig() edge.ApplierConfig {
	return edge.ApplierConfig{
		Catalog:      signing.CheckedCatalog{Catalog: n.catalog, Verifier: n.verifier},
		Ledger:       n.siteLedger,
		Blocks:       n.blocks,
		Mesh:         n.mirror.MeshCopier(),
		ReadManifest: n.readManifestBlob,
		Immutable:    func(repo, tag string) bool { return n.auth.Immutable(repo, tag) },

		Purge: func(ctx context.Context) int64 {
			freed, _ := n.purgeBlobsOnAllMembers(ctx) // the log names the members that failed
			return freed
		},
		Confirm: func(ctx context.Context, repo string, d digest.Digest, filter oci.WalkFilter) error {
			return api.ConfirmImage(ctx, n.catalog, n.blobs, repo, d, filter)
		},
		CollectPulls:    func(ctx context.Context) ([]string, error) { return n.pulls.Collect(ctx) },
		FindLost:        n.findLostBlobs,
		CheckFromCentre: n.mirror.CheckFromCentre,
		Protection:      n.protection,
		Now:             time.Now,
		Log:             n.log,
	}
}

// openSite returns the component that follows a centre when this mesh is a site. Without --edge-of, it only
// relays the status of other nodes.
func (n *Node) openSite() (*edge.Site, error) {
	ca, err := n.cfg.readEdgeCA()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	hostName, _ := os.Hostname() // without one, the centre asks for --edge-name
	cfg := edge.SiteConfig{
		URL:       strings.TrimRight(n.cfg.EdgeOf, "/"),
		Name:      cmp.Or(n.cfg.EdgeName, strings.ToLower(hostName)),
		CA:        ca,
		Network:   n.cfg.Network,
		ReloadCA:  n.cfg.readEdgeCA,
		ReadToken: n.cfg.readEdgeToken,
		NodeID:    n.id(),
		NodeName:  n.cfg.Name,
		Version:   strings.Join(strings.Fields(n.cfg.Version), "_"),
		MeshID:    func() string { return n.catalog.Cluster().ID },
		Alive:     n.members.Alive,
		Peers:     n.memberClient,
		CheckWritable: func(ctx context.Context) error {
			if err := n.Ready(); err != nil {
				return err
			}
			return n.catalog.Writable(ctx)
		},
		Settings:   api.Settings(n.catalog),
		Seal:       n.sealer.Seal,
		Unseal:     n.sealer.Unseal,
		Applier:    n.siteLists,
		OnEnrolled: n.bundles.TrustCentre,
		OnKeys:     n.bundles.FollowCentreKeys,
		Mirror:     n.mirror,
		NewCopier: func(limits mirror.ListLimits) (edge.CentreCopier, error) {
			copier, err := n.mirror.NewListCopier(limits)
			if err != nil {
				return nil, err
			}
			return copier, nil
		},
		Disk: func() edge.Disk { return describeSiteDisk(n.disk) },
		Log:  n.log,

		FindDelta:          n.findIncomingDelta,
		MeasureCache:       n.disk.MeasureCache,
		KeepPartials:       n.disk.KeepPartials,
		DropStarvedPartial: n.disk.DropStarvedPartial,
		PartialSizes:       n.disk.PartialSizes,
		Meter:              &n.downloads,
		ReadBundleSite:     n.bundles.ReadSiteName,
		AddRunning:         n.addRunningToReport,
		CountOwnSites:      n.fleet.CountOwnSites,
		Second:             n.cfg.timing().siteSecond,

		ListContainers:    n.machines.ListContainers,
		ListMachineImages: n.machines.ListImages,
		Day:               n.catalog.LinkAge(),
	}
	cfg.Logbook = edge.LogbookConfig{Catalog: n.catalog, TakeTraffic: n.mirror.TakeCentreTraffic, CountPulled: n.mirror.PulledFromCentre}
	if n.cfg.Deltas != "never" {
		cfg.DeltaFormats = mesh.ListDeltaFormats()
		cfg.FindMinWholeSize = func() (int64, bool) { return n.blobs.FindMinWholeSize() }
	}
	return edge.NewSite(cfg), nil
}

// describeSiteDisk returns the space of a store. What cannot be measured is zero.
func describeSiteDisk(store *disk.Store) edge.Disk {
	hasWithdrawnDownload := store.HasWithdrawnDownload() // before Room, which then misses no download that has just ended
	free, total, _ := store.Free()
	room, _ := store.Room()
	pressure := store.Pressure()
	d := edge.Disk{Disk: sitelist.Disk{Total: int64(total), Free: int64(free)}, Room: room, Lacking: max(pressure.BelowFloor, -room)}
	d.HasWithdrawnDownload = hasWithdrawnDownload
	if pressure.Refused > 0 {
		d.Lacking = max(d.Lacking, pressure.Refused-room)
	}
	return d
}
