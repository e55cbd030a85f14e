package mesh

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// BlobsConfig holds the dependencies and settings of Blobs.
type BlobsConfig struct {
	ID      string // this node's UUID
	Zone    string
	Local   Local
	Members Membership
	// Client sends requests to https://<UUID>/... over mutual TLS. Its transport must have a dial
	// timeout, and an ExpectContinueTimeout of a few seconds. Without the latter, a copy is sent in
	// full even to a node that already has it.
	Client *http.Client
	// MayShareConnections, if set, reports whether all members accept the requests of peer.WithSharedConnection.
	MayShareConnections func() bool
	// IsUnreachable, if set, reports whether this node has no direct link to a member. Such a member
	// is tried last.
	IsUnreachable func(id string) bool
	// RoundTripTo, if set, returns the round trip to a member, or 0 if that is unknown. Clearly nearer zones are read first.
	RoundTripTo func(id string) time.Duration
	// LinksPath, if set, is the file in which the node remembers the speeds of its links across restarts.
	LinksPath string
	Patience  Patience // zero fields take their defaults
	// ZoneRate limits the bytes per second that all nodes of this zone together receive from each
	// other zone; 0 means no limit. The setting of the zone's limiter node applies, see package link.
	ZoneRate int64
	Outside  Outside          // nil if nothing is mirrored
	Observer UpstreamObserver // may be nil
	Bucket   Bucket           // may be nil
	// Relatives and Scratch enable deltas. Receiving deltas requires both; sending them requires
	// Scratch.
	Relatives Relatives
	Scratch   NewScratch
	// AlwaysDeltas requests deltas on fast links too, for links that are billed by the byte.
	AlwaysDeltas bool
	// FindPulledImage, if set, returns the image that a client is pulling when it requests a layer of repo. Nodes that
	// pull one image together then plan its layers as a whole.
	FindPulledImage func(repo string, layer digest.Digest) (image oci.Manifest, isKnown bool)
	Log             *slog.Logger

	// The remaining fields configure Reconcile, which does nothing without Names.
	Names      Names
	Pins       Pins          // nil if nothing is pinned
	CacheSize  int64         // byte limit for copies that this node does not own; 0 means no limit
	RepairRate int64         // bytes per second for repair and rebalancing; 0 means 64 MiB
	Grace      time.Duration // how long an unreferenced blob stays after its last use; 0 means a day
	Settle     time.Duration // how long after startup a pass deletes nothing; 0 means 10 minutes
}

// maxPlacements limits the blobs that this node replicates within its zone at once. Further pushes
// wait for a free slot.
const maxPlacements = 64

// Blobs is the blob store of the whole mesh. It satisfies the same interfaces as one node's
// disk.Store, and is safe for concurrent use.
type Blobs struct {
	self        *peers.Self
	peers       *peers.Client
	links       *link.Links
	silentZones *link.SilentZones
	deltas      *deltas.Service
	reconciler  *reconcile.Reconciler
	downloads   *download.Service

	local        Local
	bucket       Bucket
	alwaysDeltas bool // see BlobsConfig.AlwaysDeltas

	placementSlots chan struct{}             // semaphore: one token per blob being replicated within this zone
	linkQueues     *linkqueue.Queues         // copies waiting to be sent to other zones
	lastRemoteCopy atomic.Pointer[time.Time] // when another zone last stored a copy from here; may be nil
	stagedUploads  stagedUploads
	stagedCopies   stagedCopies
}

// NewBlobs returns this node's view of the mesh's blob store. The caller must Close it.
func NewBlobs(cfg BlobsConfig) *Blobs {
	cfg.RepairRate = cmp.Or(cfg.RepairRate, 64<<20)
	b := &Blobs{
		local:          cfg.Local,
		bucket:         cmp.Or[Bucket](cfg.Bucket, noBucket{}),
		alwaysDeltas:   cfg.AlwaysDeltas,
		placementSlots: make(chan struct{}, maxPlacements),
		linkQueues:     linkqueue.New(maxPlacements, cfg.Log),
	}
	b.openLayers(cfg)
	return b
}

// Close cancels background work such as replication, and waits for it to end. Blobs that were being
// replicated remain on this disk. Downloads end when the Store is closed, and peer requests when the
// peer server is.
func (b *Blobs) Close() {
	b.self.Tasks.Close()
	b.deltas.Close()
}

// Open returns the blob d: either the local file, or a copy that grows while it is downloaded from
// other nodes. ErrBlobUnknown means that every member denied having the blob, and ErrUnavailable
// that some could not be asked.
func (b *Blobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	return b.OpenFor(ctx, d, oci.Read{})
}

// OpenFor is Open for a reader that says what it wants.
func (b *Blobs) OpenFor(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	return b.downloads.Open(ctx, d, read)
}

// Put stores the blob d on this node and replicates it to its owners. After ErrUnavailable the local
// copy remains, so a retry is cheap.
func (b *Blobs) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	b.reconciler.NotePush(d)
	key := rand.Text()
	if err := b.local.Put(ctx, d, size, b.withStaging(ctx, key, "", d, r)); err != nil {
		b.stagedUploads.abort(key)
		return err
	}
	return b.replicateStaged(ctx, d, "", b.stagedUploads.finish(key, d))
}

// ExpectBlobs says that a bulk job is about to call Put for blobs of these sizes, so that connections to other zones are
// opened meanwhile.
func (b *Blobs) ExpectBlobs(ctx context.Context, sizes iter.Seq[int64]) {
	b.peers.OpenSharedConnections(ctx, func() (tiny int) {
		for size := range sizes {
			if size <= download.TinyBlobSize {
				tiny++
			}
		}
		return tiny
	})
}

// Renew marks d, which Put stored earlier, as used on this node and on its owners, and sends it to
// owners that lack it. It returns ErrOverdue if the local copy is gone.
func (b *Blobs) Renew(ctx context.Context, d digest.Digest) error {
	b.reconciler.NotePush(d)
	if _, held := b.local.Touch(d); !held {
		return oci.ErrOverdue
	}
	return b.replicate(ctx, d, "")
}

// Adopt stores d on this node and replicates it to its owners, as if it had been pushed here.
func (b *Blobs) Adopt(ctx context.Context, d digest.Digest) error {
	b.reconciler.NotePush(d) // a mirrored blob is only cached until it is linked
	download := func() error { return b.downloads.Repair(ctx, d, oci.Read{}, CauseRepair) }
	if err := oci.AwaitRoom(ctx, "", 0, download(), download); err != nil {
		return fmt.Errorf("copy blob: %w", peers.AsOCIError(err))
	}
	return b.replicate(ctx, d, "")
}
