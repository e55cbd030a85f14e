package deltas

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// MinBlobSize is the size of the smallest layer that is sent as a delta. Below it, the headers take much of the savings.
	MinBlobSize = 16 << 10
	// MinAwaitedBlobSize replaces MinBlobSize where time counts more than bytes.
	MinAwaitedBlobSize = 256 << 10
)

// Store is this node's disk. mesh.Local describes Open, Has and Walk.
type Store interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Has(d digest.Digest) bool
	Walk(ctx context.Context, after digest.Digest, fn func(d digest.Digest, size int64, used time.Time) bool) error
	// Check verifies a stored blob, and quarantines it if it is damaged.
	Check(ctx context.Context, d digest.Digest) error
	JournalStore
}

// Transport reaches the blobs that are not on this node's disk.
type Transport interface {
	// OpenCopy reads a member's durable copy of d up to the offset end; 0 means all bytes. A stalled body fails.
	OpenCopy(ctx context.Context, node string, d digest.Digest, end int64) (io.ReadCloser, error)
	// Obtain stores a durable copy of d on this node, for a caller that waits.
	Obtain(ctx context.Context, d digest.Digest) error
	// ReceivedBytes returns how far this node's running download of d has come.
	ReceivedBytes(d digest.Digest) int64
	// IsArriving reports whether that download is to a local copy, and makes progress.
	IsArriving(d digest.Digest) bool
	// OpenAnywhere opens d as for a client, and downloads it from other members if necessary.
	OpenAnywhere(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadCloser, error)
	// OpenGrowing opens this node's copy of d, which may be growing. It starts no download.
	OpenGrowing(ctx context.Context, d digest.Digest) (io.ReadCloser, error)
	// HasProvenCopy reports whether a node that is up says that it holds d.
	HasProvenCopy(ctx context.Context, d digest.Digest) bool
	// HasLiveCopy reports whether a node that is up may hold d.
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	// LookUpSizes returns the size of each of ds according to the metadata, or 0 if that is unknown.
	LookUpSizes(ds []digest.Digest) []int64
	// MarkSuspect makes node the last source to try for d.
	MarkSuspect(node string, d digest.Digest, reason string)
}

// Config holds the dependencies and settings of a Service.
type Config struct {
	Self      *peers.Self
	Peers     *peers.Client
	Links     *link.Links
	Store     Store
	Transport Transport
	Index     Relatives  // nil if this node receives no deltas
	Scratch   NewScratch // nil if it neither sends nor receives any
	Derived   DerivedStore

	// IsInZoneBucket reports, without a request, whether a bucket that serves this zone can supply d. It may be nil.
	IsInZoneBucket func(ctx context.Context, d digest.Digest) bool
	// HoldInCache lets such a blob exceed the cache until some time after ctx has ended.
	HoldInCache func(ctx context.Context, d digest.Digest)
}

// Service encodes and rebuilds the deltas of one node. It is safe for concurrent use.
type Service struct {
	self      *peers.Self
	peers     *peers.Client
	links     *link.Links
	local     Store
	transport Transport
	relatives Relatives
	scratch   NewScratch
	derived   DerivedStore
	writes    *scratchWrites
	cores     *cores.Scheduler

	isInZoneBucket func(ctx context.Context, d digest.Digest) bool
	holdInCache    func(ctx context.Context, d digest.Digest)
	recentLayers   recentLayers
	futileAttempts futileAttempts

	cache        deltaCache
	sickEncoders sickEncoders
	buffers      sync.Pool // of *[peers.CopyBufferSize]byte

	rebuilds     rebuildPool
	incoming     incomingDeltas
	lostDeltas   lostDeltas
	waitDepths   waitDepths
	deltaSavings link.TrafficCounters // bytes that deltas kept off the links
	deltaResults deltaCounters
}

// New returns a Service, which the caller must Close.
func New(cfg Config) *Service {
	writes := new(scratchWrites)
	if cfg.IsInZoneBucket == nil {
		cfg.IsInZoneBucket = func(context.Context, digest.Digest) bool { return false }
	}
	return &Service{
		self: cfg.Self, peers: cfg.Peers, links: cfg.Links, local: cfg.Store, transport: cfg.Transport,
		isInZoneBucket: cfg.IsInZoneBucket, holdInCache: cfg.HoldInCache,
		relatives: cfg.Index, scratch: writes.track(cfg.Scratch), writes: writes,
		derived: cfg.Derived, cores: cores.NewScheduler(), cache: newDeltaCache(), rebuilds: newRebuildPool(),
		buffers: sync.Pool{New: func() any { return new([peers.CopyBufferSize]byte) }},
	}
}

// Close deletes the cached deltas. The tasks of Config.Self must have ended.
func (s *Service) Close() { s.cache.close() }

// CanSend reports whether this node encodes deltas.
func (s *Service) CanSend() bool { return s.scratch != nil }

// CanReceive reports whether this node requests deltas.
func (s *Service) CanReceive() bool { return s.scratch != nil && s.relatives != nil }

// NotePull records that a client reads a blob now. Deltas then leave a core idle.
func (s *Service) NotePull() { s.cores.NotePull() }

// BreakEvenRate returns the link speed, in bytes per second, below which a delta is faster than a whole blob of the
// given kind.
func (s *Service) BreakEvenRate(kind BlobKind) int64 { return s.rebuilds.breakEvenLinkRate(kind) }

// WatchEncoding returns a function that reports whether a delta of d is queued or being encoded, and the encoder has
// advanced since the last such report.
func (s *Service) WatchEncoding(d digest.Digest) (hasAdvanced func() bool) {
	last := s.cache.readProgress()
	return func() bool {
		now := s.cache.readProgress()
		if now == last || !s.cache.isPending(d) {
			return false
		}
		last = now
		return true
	}
}
