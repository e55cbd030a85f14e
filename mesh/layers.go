package mesh

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// openLayers constructs the layers. Those below the downloads call back into them only once they have work.
func (b *Blobs) openLayers(cfg BlobsConfig) {
	b.self = &peers.Self{
		ID: cfg.ID, Zone: cfg.Zone, Members: cfg.Members, Timeouts: peers.WithDefaults(cfg.Patience), Log: cfg.Log,
		MayShareConnections: cfg.MayShareConnections,
	}
	b.peers = peers.NewClient(b.self, cfg.Client, cfg.IsUnreachable)
	b.links = link.New(link.Config{
		Self: b.self, Peers: b.peers, Rate: cfg.ZoneRate, IsMetered: cfg.AlwaysDeltas,
		RoundTripTo: cfg.RoundTripTo, StatePath: cfg.LinksPath, RepairRate: cfg.RepairRate,
	})
	b.silentZones = link.NewSilentZones(b.self, b.peers)
	b.reconciler = reconcile.New(reconcile.Config{
		Self: b.self, Peers: b.peers, Store: b.local, Copier: repairCopier{b},
		Catalog: cfg.Names, Pins: cfg.Pins, Mirror: cfg.Outside, Bucket: b.bucket,
		CacheSize: cfg.CacheSize, RepairRate: cfg.RepairRate,
		Grace: cfg.Grace, Settle: cfg.Settle, RangeReadTTL: download.AbandonDelay(b.self.Timeouts),
	})
	var upstreams download.Upstreams = noUpstreams{}
	if cfg.Outside != nil {
		upstreams = observeUpstreams(cfg.Outside, cfg.Observer)
	}
	b.downloads = download.New(download.Config{
		Self: b.self, Peers: b.peers, Links: b.links, SilentZones: b.silentZones, Reconciler: b.reconciler,
		Store: b.local, Sizes: cfg.Names,
		Upstreams: upstreams, HasUpstreams: cfg.Outside != nil, Bucket: b.bucket,
		FindPulledImage: cfg.FindPulledImage,
		AlwaysDeltas:    cfg.AlwaysDeltas, RepairRate: cfg.RepairRate,
		Deltas: deltas.Config{
			Self: b.self, Peers: b.peers, Links: b.links, Store: deltaStore{b.local}, Derived: b.local,
			Index: cfg.Relatives, Scratch: cfg.Scratch,
			HoldInCache: b.reconciler.HoldInCache,
			IsInZoneBucket: func(ctx context.Context, d digest.Digest) bool {
				return b.bucket.ServesZone(b.self.Zone) && b.bucket.IsReadable(ctx, d)
			},
		},
	})
	if cfg.Outside != nil {
		cfg.Outside.AttachDemands(b.downloads.AddImporter)
	}
	b.deltas = b.downloads.Deltas()
	if cfg.Observer != nil {
		b.deltas.ObserveUpstreamResults(cfg.Observer.NoteResult)
	}
	if cfg.Names != nil {
		b.self.Tasks.Start(context.Background(), b.local.AttachEvictor(b.reconciler.EvictForRoom))
	}
}

// deltaStore gives package deltas the local blobs. It only reads them, so it need not wait until one is durable.
type deltaStore struct{ Local }

func (s deltaStore) Has(d digest.Digest) bool { return s.CanRead(d) }

// repairCopier makes the copies that package reconcile asks for, at the repair rate.
type repairCopier struct{ b *Blobs }

func (c repairCopier) Download(ctx context.Context, repo string, d digest.Digest, cause Cause) error {
	return c.b.downloads.Repair(ctx, d, oci.Read{Repository: repo}, cause)
}

func (c repairCopier) Prefetch(ctx context.Context, repo string, d digest.Digest) error {
	return c.b.downloads.Prefetch(ctx, d, oci.Read{Repository: repo})
}

func (c repairCopier) Send(ctx context.Context, d digest.Digest, to []ring.Node, cause Cause) int {
	plan := c.b.newPlacement(d, to, nil)
	plan.isRepair = true
	plan.cause = cause
	for _, nodes := range plan.lanes {
		plan.runLane(ctx, nodes)
	}
	return int(plan.copiesMade.Load())
}

func (c repairCopier) Transfers() []Transfer { return c.b.Transfers() }
