package node

import (
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// metadataReserve is the disk space, in bytes, that blobs must leave free. The Raft log, state and
// snapshots need space even while pushes are refused.
const metadataReserve = 1 << 30

// partialDownloadTTL is how long an interrupted download waits for its link to return, if there is
// room for it.
const partialDownloadTTL = 30 * 24 * time.Hour

func (n *Node) diskFeature() feature {
	return feature{
		name:              "disk",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "scrub", interval: 6 * time.Hour, trigger: func() <-chan struct{} { return n.scrubDue }, run: n.scrubBlobs},
			{name: "expire uploads", interval: time.Minute, run: func(context.Context) { n.disk.Sweep(time.Now()) }},
			{name: "restart on a writable disk", interval: n.cfg.timing().housekeepingInterval, run: n.restartIfWritableAgain},
		},
		warnings: []health.Source{
			health.FromLine(health.DiskFull, n.diskFullProblem),
			health.FromLine(health.DiskUnwritable, n.diskPermissionProblem),
			health.FromLine(health.DiskLow, func() string { return diskPressureProblem(n.bucket.MeasureDiskPressure()) }),
			health.FromLine(health.DiskFailing, func() string { return n.disk.DescribeDamage() }),
			health.FromLine(health.MetadataUnwritable, n.metadataDiskProblem),
		},
	}
}

// openDisk opens the blob store, even if the disk is full. In that case cached blobs are evicted as soon as
// the metadata shows which blobs are only cached.
func (n *Node) openDisk() (*disk.Store, error) {
	size, err := disk.Size(n.cfg.Data)
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	sizes := &n.cfg.sizes
	capacity, err := n.dataDir.ChooseCapacity(sizes.capacity.bytesFor(size), sizes.volume.bytesFor(size))
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	store, err := disk.Open(disk.Config{
		Dir:             n.cfg.Data,
		Reserve:         int64(min(metadataReserve, size/4)),
		Capacity:        capacity,
		MinFree:         sizes.minFree.bytesFor(size),
		ScrubRate:       sizes.scrubRate,
		PartialTTL:      partialDownloadTTL,
		VerifyRereads:   true,
		EarliestTime:    func() time.Time { return n.catalog.LogTime() }, // no blob is used before n.catalog is set
		FreeInodes:      func() { n.mirror.DropUnheldProvenance() },      // evictions begin after n.mirror is set
		Log:             n.log,
		Fatal:           n.failUnlessReadOnly,
		ToleratesStalls: func() bool { return true }, // an exit would end the pulls, and the stall may be that of all nodes
		Bad:             n.onDamagedBlob,
	})
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	if n.cfg.Weight == OfDisk {
		_, usable, err := store.Free()
		if err != nil {
			return store, fmt.Errorf("data folder: %w", err)
		}
		n.cfg.Weight, sizes.wholeDiskWeight = weightOf(usable), weightOf(size)
	}
	return store, nil
}

func (n *Node) describeDisk() admin.DiskStatus {
	free, total, _ := n.disk.Free() // zero stands for unknown
	return admin.DiskStatus{Free: free, Total: total, IdleUploadBytes: n.disk.IdleUploadBytes()}
}

// sumIdleUploadBytes returns the size of the idle uploads on all members that answer.
func (n *Node) sumIdleUploadBytes(ctx context.Context) (bytes int64) {
	for _, report := range n.fetchSelfReports(ctx, n.members.Alive()) {
		bytes += report.Disk.IdleUploadBytes
	}
	return bytes
}

// weightOf returns the default weight of a node that may use so many bytes.
func weightOf(bytes uint64) int64 { return int64(max(1, bytes>>30)) }

// announcedWeight returns the weight for this node's member record. If the recorded weight is the size of the
// whole disk, that weight is kept even after a capacity is configured, because a new weight would move blobs.
func (n *Node) announcedWeight() uint32 {
	if whole := uint32(n.cfg.sizes.wholeDiskWeight); whole > 0 {
		for _, m := range n.catalog.Members() {
			if m.ID == n.id() && m.Weight == whole {
				return whole
			}
		}
	}
	return uint32(n.cfg.Weight)
}
