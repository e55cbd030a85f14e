package download

import (
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// Config holds the dependencies and settings of a Service.
type Config struct {
	Self        *peers.Self
	Peers       *peers.Client
	Links       *link.Links
	SilentZones *link.SilentZones
	Reconciler  *reconcile.Reconciler // keeps the cache within its size
	Deltas      deltas.Config         // without Transport, which the Service provides

	Store        Store
	Sizes        reconcile.SizeReader // nil without metadata
	Upstreams    Upstreams
	HasUpstreams bool // Upstreams.Fetch and Upstreams.GivesDeltas may be called
	Bucket       Bucket

	// mesh.BlobsConfig describes the remaining fields.
	FindPulledImage func(repo string, layer digest.Digest) (image oci.Manifest, isKnown bool)
	AlwaysDeltas    bool
	RepairRate      int64
}

// Service runs the downloads of one node, and serves its blobs to those of other members. It is safe for concurrent
// use. Its goroutines belong to the tasks of Config.Self, and to the Store.
type Service struct {
	self        *peers.Self
	peers       *peers.Client
	links       *link.Links
	silentZones *link.SilentZones
	deltas      *deltas.Service
	reconciler  *reconcile.Reconciler

	local        Store
	sizes        reconcile.SizeReader
	upstreams    Upstreams
	hasUpstreams bool
	bucket       Bucket
	alwaysDeltas bool
	started      time.Time
	buffers      sync.Pool // of *[peers.CopyBufferSize]byte

	chains        chainRegistry
	pulls         pullTable
	planner       plan.Planner
	demands       demandTable
	inbound       inboundTransfers
	history       schedule.History
	rangeSlots    map[schedule.Priority]chan struct{} // semaphores, see maxRangeFetches
	suspects      suspectList
	verifiedSizes verifiedSizes
	repairSends   sync.Map      // digest being sent at the repair rate -> *atomic.Bool, set when a client waits for it
	repairLimiter *rate.Limiter // shared by all repairs of this node
}

// New returns a Service without downloads.
func New(cfg Config) *Service {
	svc := &Service{
		self: cfg.Self, peers: cfg.Peers, links: cfg.Links, silentZones: cfg.SilentZones, reconciler: cfg.Reconciler,
		local: cfg.Store, sizes: cfg.Sizes,
		upstreams: cfg.Upstreams, hasUpstreams: cfg.HasUpstreams, bucket: cfg.Bucket,
		alwaysDeltas:  cfg.AlwaysDeltas,
		started:       time.Now(),
		buffers:       sync.Pool{New: func() any { return new([peers.CopyBufferSize]byte) }},
		chains:        newChainRegistry(cfg.Self.ID),
		pulls:         pullTable{findImage: cfg.FindPulledImage},
		rangeSlots:    newRangeSlots(),
		verifiedSizes: newVerifiedSizes(),
		repairLimiter: newRepairLimiter(cfg.RepairRate),
	}
	cfg.Deltas.Transport = deltaTransport{svc}
	svc.deltas = deltas.New(cfg.Deltas)
	return svc
}

// Deltas returns the service for deltas, which gets the blobs of other nodes through this one. The caller must close it.
func (svc *Service) Deltas() *deltas.Service { return svc.deltas }
