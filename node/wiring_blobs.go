package node

import (
	"fmt"

	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

func (n *Node) openBlobs() (*mesh.Blobs, error) {
	_, total, err := n.disk.Free()
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	cfg := mesh.BlobsConfig{
		ID:       n.id(),
		Zone:     n.cfg.Zone,
		Local:    n.disk,
		Members:  n.members,
		Client:   n.memberClient,
		Log:      n.log,
		Patience: n.cfg.timing().blobs,
		ZoneRate: n.cfg.sizes.zoneRate,
		Outside:  n.mirror,
		Observer: &n.downloads,
		Bucket:   n.bucket,

		MayShareConnections: func() bool { return n.catalog.Level() >= metadata.LevelWaiting },

		IsUnreachable: n.links.IsUnreachable,
		RoundTripTo:   n.links.DistanceTo,
		LinksPath:     n.dataDir.Path(datadir.LinksFile),

		FindPulledImage: n.recentPulls.FindImage,

		Names:      catalogAdapter{n.catalog, n.members},
		Pins:       n.prefetch,
		CacheSize:  max(n.cfg.sizes.cache.bytesFor(total), 1), // 0 would mean no limit
		RepairRate: n.cfg.sizes.repairRate,
		Grace:      n.cfg.Unused,
		Settle:     n.cfg.timing().blobSettleDelay,
	}
	if n.cfg.Deltas != "never" {
		cfg.Relatives, cfg.Scratch, cfg.AlwaysDeltas = n.catalog, n.disk.Scratch, n.cfg.Deltas == "always"
	}
	return mesh.NewBlobs(cfg), nil
}
