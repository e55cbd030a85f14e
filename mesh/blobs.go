package mesh

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/linkqueue"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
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
	// IsUnreachable, if set, reports whether this node has no direct link to a member. Such a member
	// is tried last.
	IsUnreachable func(id string) bool
	Patience      Patience // zero fields take their defaults
	// ZoneRate limits the bytes per second that all nodes of this zone together receive from each
	// other zone; 0 means no limit. The setting of the zone's limiter node applies, see package link.
	ZoneRate int64
	Outside  Outside          // nil if nothing is mirrored
	Observer UpstreamObserver // may be nil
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

	local        store
	upstreams    upstreamSource
	names        Names
	has          capabilities
	alwaysDeltas bool // see BlobsConfig.AlwaysDeltas
	started      time.Time
	buffers      sync.Pool // of *[peers.CopyBufferSize]byte

	chains        chainRegistry
	imagePulls    imagePulls
	demands       demandTable
	inbound       inboundTransfers
	history       schedule.History
	rangeSlots    map[schedule.Priority]chan struct{} // semaphores, see maxRangeFetches
	suspects      suspectList
	verifiedSizes verifiedSizes

	placementSlots chan struct{}     // semaphore: one token per blob being replicated within this zone
	linkQueues     *linkqueue.Queues // copies waiting to be sent to other zones
	stagedUploads  stagedUploads
	stagedCopies   stagedCopies
	repairSends    sync.Map      // digest being sent at the repair rate -> *atomic.Bool, set when a client waits for it
	repairLimiter  *rate.Limiter // shared by all repairs of this node
}

// NewBlobs returns this node's view of the mesh's blob store. The caller must Close it.
func NewBlobs(cfg BlobsConfig) *Blobs {
	cfg.RepairRate = cmp.Or(cfg.RepairRate, 64<<20)
	b := &Blobs{
		local:          completeStore(cfg.Local),
		upstreams:      observeUpstreams(completeUpstreams(cfg.Outside), cfg.Observer),
		names:          cfg.Names,
		has:            detectCapabilities(cfg),
		alwaysDeltas:   cfg.AlwaysDeltas,
		started:        time.Now(),
		buffers:        sync.Pool{New: func() any { return new([peers.CopyBufferSize]byte) }},
		chains:         newChainRegistry(cfg.ID),
		imagePulls:     newImagePulls(cfg.FindPulledImage),
		rangeSlots:     newRangeSlots(),
		verifiedSizes:  newVerifiedSizes(),
		placementSlots: make(chan struct{}, maxPlacements),
		linkQueues:     linkqueue.New(maxPlacements, cfg.Log),
		repairLimiter:  newRepairLimiter(cfg.RepairRate),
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
//
// A read tries these steps, and stops at the first that has the blob:
//
//  1. A complete copy on the local disk (Local.Open). If a read of it fails, step 4 supplies the rest.
//  2. A download of d that is already running here (Local.Fill joins it), unless no live node can
//     complete it (refuseIfNoLiveHolder).
//  3. A new download, which the store writes and the reader follows. The store calls download.Next
//     for a source, and again with the offset reached whenever one fails. The order is:
//     a. the neighbour that the zone head assigns (openFromNeighbour);
//     b. the node that another zone referred this one to;
//     c. the zone head, the owners and the next ranks, one by one (openFromMembers);
//     d. all other live members, several at once, and then those that seem down or silent;
//     e. nodes that recently sent wrong bytes of d;
//     f. the upstream, if this node is assigned to fetch d (openUpstream).
//  4. If the blob does not fit even after eviction, the same sources without a local copy (openProxied).
//
// Bytes from another zone are subject to the zone's rate limit (package link). If ctx announces a partial
// read (oci.WithPartialRead), only those ranges are fetched at once, and the rest in the background.
func (b *Blobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	if oci.IsPassiveRead(ctx) {
		return b.OpenUncached(ctx, d)
	}
	if read, isPartial := oci.PartialReadOf(ctx, d); isPartial {
		b.reconciler.NoteRangeRead(d, read.Size)
	}
	return openLocalOrRemote(ctx, b.local, d, b.openDownload, b.openProxied)
}

// openDownload is Open for a blob that the local disk does not serve.
func (b *Blobs) openDownload(ctx context.Context, d digest.Digest) (f io.ReadSeekCloser, size int64, err error) {
	if err := b.refuseIfNoLiveHolder(ctx, d); err != nil {
		return nil, 0, fmt.Errorf("fetch blob: %w", err)
	}
	if err := b.verifyIfSuspect(ctx, d); err != nil {
		return nil, 0, fmt.Errorf("fetch blob: %w", err)
	}
	want := newClientDemand(ctx, d)
	remove := b.demands.add(d, want)
	open := func() (io.ReadSeekCloser, int64, error) { return b.downloadForClient(ctx, d, want) }
	if f, size, err = open(); errors.Is(err, errNoReader) {
		f, size, err = open()
	}
	if err != nil {
		remove()
		return nil, 0, fmt.Errorf("fetch blob: %w", asOCIError(err))
	}
	return b.holdDemand(f, size, d, want, remove, open), size, nil
}

// downloadForClient joins or starts a download of d, or passes the blob through if it does not fit.
func (b *Blobs) downloadForClient(ctx context.Context, d digest.Digest, want *demand) (io.ReadSeekCloser, int64, error) {
	dl := b.newDownload(d, true)
	dl.isForClient = true
	// No node is ahead of the others with an arriving blob. In a queue, its fetcher would feed the zone head and a successor.
	if want.ranges == nil && !oci.IsArrivingBlob(ctx) {
		dl.image = b.joinImagePull(oci.RequestRepository(ctx), d)
	}
	f, size, err := b.local.FillFrom(ctx, d, dl)
	if want.ranges == nil {
		b.unthrottle(d)
	}
	if errors.Is(err, oci.ErrDiskFull) {
		b.Wake()
		return b.openProxied(ctx, d)
	}
	return f, size, err
}

// Put stores the blob d on this node and replicates it to its owners. After ErrUnavailable the local
// copy remains, so a retry is cheap.
func (b *Blobs) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	b.reconciler.NotePush(d)
	key := rand.Text()
	if err := b.local.Put(ctx, d, size, b.withStaging(ctx, key, d, r)); err != nil {
		b.stagedUploads.abort(key)
		return err
	}
	return b.replicateStaged(ctx, d, "", b.stagedUploads.finish(key, d))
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

// asOCIError returns err if it is an oci.Error, and wraps any other error, such as a timeout, in
// ErrUnavailable so that clients get a known error code.
func asOCIError(err error) error {
	var known *oci.Error
	if errors.As(err, &known) {
		return err
	}
	return oci.ErrUnavailable.Wrap(err)
}
