package reconcile

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// Reconciler keeps this node's copies in line with the metadata: it runs the passes, decides when one is
// due, keeps pinned blobs, and remembers the findings. It holds what lasts from one pass to the
// next. It is safe for concurrent use.
type Reconciler struct {
	self      *peers.Self
	peers     *peers.Client
	local     Store
	copier    Copier
	names     Names  // may be nil
	pins      Pins   // may be nil
	upstreams Mirror // may be nil
	bucket    Bucket

	cacheSize          int64
	repairRate         int64
	grace, settleDelay time.Duration
	rangeReadTTL       time.Duration
	started            time.Time

	recentPushes    recentPushes
	repeatedPushes  recentPushes  // of saved blobs, whose marks may go with their old links before the push adds its own
	passSlot        chan struct{} // semaphore: one reconcile pass at a time
	garbageListSlot chan struct{} // semaphore: one call of Garbage at a time
	garbageBatches  atomic.Int64  // batches that calls of Garbage have scanned
	passDue         chan struct{}
	cacheGrowth     atomic.Int64              // bytes downloaded since cache growth last triggered a pass
	lastNudge       atomic.Pointer[time.Time] // when another member last triggered a pass
	lastRoomWake    atomic.Pointer[time.Time] // when EvictForRoom last triggered a pass
	searchRetries   atomic.Int64              // consecutive passes with an incomplete search, since a member last joined or returned
	repairCursors   repairCursors             // guarded by passSlot
	report          healthReport
	failures        failureLog
	missingPins     missingPins
	pinWindow       sharedWindow // of all calls of KeepPinned

	evictableBytes atomic.Int64 // the surplus copies, as the last pass or eviction left them
	memberRooms    sync.Map     // member ID -> int64, the last Holdings.Room of each member that lacks ample room

	rangeReads sync.Map // digest -> time.Time, see NoteRangeRead; each pass removes the old entries
}

// New returns a Reconciler that watches the membership until the tasks of cfg.Self are closed. The caller
// runs the passes.
func New(cfg Config) *Reconciler {
	rc := &Reconciler{
		self: cfg.Self, peers: cfg.Peers, local: cfg.Store, copier: cfg.Copier,
		names: cfg.Catalog, pins: cfg.Pins, upstreams: cfg.Mirror, bucket: cfg.Bucket,
		cacheSize: cfg.CacheSize, repairRate: cfg.RepairRate,
		rangeReadTTL: cfg.RangeReadTTL, started: time.Now(),
		grace:       cmp.Or(cfg.Grace, 24*time.Hour),
		settleDelay: cmp.Or(cfg.Settle, 10*time.Minute),
		passSlot:    make(chan struct{}, 1), garbageListSlot: make(chan struct{}, 1), passDue: make(chan struct{}, 1),
	}
	rc.self.Tasks.Start(context.Background(), rc.watchMembership)
	return rc
}
