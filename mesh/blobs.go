package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Local is the bytes of this machine; disk.Store is one.
type Local interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error)
	Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error)
	Size(ctx context.Context, u oci.Upload) (int64, error)
	Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error)
	Cancel(ctx context.Context, u oci.Upload) error

	// Fill joins the running download of d or starts one from src, which is
	// called again with the offset reached whenever a body fails. The download
	// outlives ctx and its readers.
	Fill(ctx context.Context, d digest.Digest, src func(ctx context.Context, off int64) (io.ReadCloser, int64, error)) (io.ReadSeekCloser, int64, error)
	// Obtain has d held durably when it returns nil: by the running download of
	// d, or by one that it starts from src as Fill does.
	Obtain(ctx context.Context, d digest.Digest, src func(ctx context.Context, off int64) (io.ReadCloser, int64, error)) error
	// Follow returns a growing copy that has more than ahead bytes now; for
	// ahead below 0 one that may have none, once its size is known.
	Follow(ctx context.Context, d digest.Digest, ahead int64) (io.ReadSeekCloser, int64, bool)
	// Touch marks d used where it is held durably.
	Touch(d digest.Digest) (size int64, held bool)
	// Full returns an error while nothing can be written.
	Full() error
	// Has reports whether d is held durably, and marks nothing.
	Has(d digest.Digest) bool
	// Walk calls fn with all that is held durably behind after, in order of the
	// digests' text, and when it was last used, until fn returns false.
	Walk(ctx context.Context, after digest.Digest, fn func(d digest.Digest, size int64, used time.Time) bool) error
	// Remove drops d unless it was used at or after cutoff, in one step with
	// the marks that Touch and every commit make.
	Remove(d digest.Digest, cutoff time.Time) (removed bool, err error)
}

// downloader is a Local that asks and tells a Sender more than its bytes. Blobs
// uses these two methods where Local has them, as disk.Store does.
type downloader interface {
	Local
	FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error)
	ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error
}

// basicDownloader is a downloader that has nothing but the methods of Local.
type basicDownloader struct{ Local }

func (p basicDownloader) FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error) {
	return p.Fill(ctx, d, from.Next)
}

func (p basicDownloader) ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error {
	return p.Obtain(ctx, d, from.Next)
}

func newDownloader(l Local) downloader {
	if d, ok := l.(downloader); ok {
		return d
	}
	return basicDownloader{l}
}

// Sender is where a download's bytes come from. Package disk declares the same
// interface, so that neither package imports the other.
type Sender = interface {
	// Next returns the bytes of the blob from off on, and the size of the whole
	// blob. It gives up when ctx ends. It is called again, with the offset reached,
	// when the body that it returned fails, ends early or falls silent; it should
	// then turn to another sender. Its own error ends the download.
	Next(ctx context.Context, off int64) (body io.ReadCloser, size int64, err error)
	// Held reports whether the body that Next returned last is silent for a reason
	// other than its sender, as a rate limit is. It is called while a Read waits.
	Held() bool
	// Lied is called once, after the last body is closed, where the whole blob
	// does not have its digest. It is not known which of several senders it was.
	Lied()
	// Resumes reports whether the first body may begin in the middle of the blob, where
	// an earlier download ended.
	Resumes() bool
	// Stored is called once the blob is held durably.
	Stored(size int64)
}

// Membership is what Blobs asks of Members.
type Membership interface {
	Ring() *ring.Ring
	Down(id string) bool
	// Changed returns a channel that is closed at the next change of Ring.
	Changed() <-chan struct{}
}

// BlobsConfig is what Blobs needs from its node.
type BlobsConfig struct {
	ID      string // this node's UUID
	Zone    string
	Local   Local
	Members Membership
	// Client sends requests to https://<UUID>/..., proven both ways. Its
	// transport must wait for "100 Continue" (ExpectContinueTimeout of some
	// seconds), else every copy offered to a node that has it is sent in
	// full; and it must bound dialling.
	Client   *http.Client
	Patience Patience // fields of 0 take their defaults
	// ZoneRate is the bytes a second that all nodes of this zone together let
	// in from each other zone, as far as this node decides it, see rates; 0
	// means no limit.
	ZoneRate int64
	Outside  Outside // nil: nothing is mirrored
	// Relatives and Scratch are for deltas: without either this node takes none, and
	// without Scratch it gives none.
	Relatives Relatives
	Scratch   NewScratch
	// AlwaysDeltas is for links on which each byte counts, however quick they are.
	AlwaysDeltas bool
	Log          *slog.Logger

	// What follows is for Reconcile, which without Names does nothing.
	Names      Names
	Pins       Pins          // nil: none
	CacheSize  int64         // bytes of copies that this node need not hold; 0 means no ceiling
	RepairRate int64         // bytes a second for repair and rebalancing; 0 means 64 MiB
	Grace      time.Duration // how long what nothing names stays after its last use; 0 means a day
	Settle     time.Duration // how long after the start nothing goes; 0 means 10 minutes
}

// Patience is how long Blobs waits for other nodes before it turns elsewhere.
type Patience struct {
	Answer  time.Duration // 4 s for a peer's response header, dialling included
	Gateway time.Duration // 10 s for that of a gateway, which may have to ask others
	Stall   time.Duration // 10 s for a peer that takes, or sends, no bytes
	Link    time.Duration // 30 s for one of another zone that sends none and does not seem down
	Durable time.Duration // 2 min for a peer to make a whole blob durable
	Persist time.Duration // 5 min without progress for a response that has begun
	Repair  time.Duration // 10 min for the copies that one pass makes
	Delta   time.Duration // 2 s, and some of what the link needs for the blob, for computing one
	Pause   time.Duration // 250 ms before sources are tried again, doubling up to 16 times that
}

func (p Patience) withDefaults() Patience {
	set := func(d *time.Duration, def time.Duration) {
		if *d <= 0 {
			*d = def
		}
	}
	set(&p.Answer, 4*time.Second)
	set(&p.Gateway, 10*time.Second)
	set(&p.Stall, 10*time.Second)
	set(&p.Link, 3*p.Stall)
	set(&p.Durable, 2*time.Minute)
	set(&p.Persist, 5*time.Minute)
	set(&p.Repair, 10*time.Minute)
	set(&p.Delta, 2*time.Second)
	set(&p.Pause, 250*time.Millisecond)
	return p
}

// maxPlacements bounds the blobs that are on their way to owners in this zone at
// once. A push beyond it waits for the network between them.
const maxPlacements = 64

// Blobs is the bytes of all machines. It satisfies the same interfaces as one
// machine's Store, and its methods may be used concurrently.
type Blobs struct {
	id, zone       string
	local          downloader
	members        Membership
	client         *http.Client
	upstreams      Outside
	timeouts       Patience
	log            *slog.Logger
	stats          statsCounters
	traffic        trafficCounters
	linkLimits     linkLimits
	placementSlots chan struct{} // a token for each blob being placed in this zone
	linkQueues     linkQueues    // where copies for the others wait
	unresponsive   sync.Map      // node that gave no answer -> time of that; as many as there are members
	suspects       suspectList
	recentPushes   recentPushes
	verifiedSizes  verifiedSizes
	tasks          taskGroup
	chains         chainRegistry
	inbound        inboundTransfers

	relatives    Relatives
	scratch      NewScratch
	alwaysDeltas bool // deltas, on quick links too
	deltas       deltaCache
	rebuilds     rebuildPool
	deltaSavings trafficCounters // what deltas made unnecessary
	deltaResults deltaCounters

	buffers *sync.Pool

	names              Names
	pins               Pins
	cacheSize          int64
	grace, settleDelay time.Duration
	started            time.Time
	passSlot           chan struct{} // a token for the pass that runs
	garbageListSlot    chan struct{} // and one for its rehearsal
	passDue            chan struct{}
	cacheGrowth        atomic.Int64              // bytes downloaded since that last made a pass due
	lastNudge          atomic.Pointer[time.Time] // when another member last made a pass due
	repairSends        sync.Map                  // digest of a blob being sent at the pace of repairs -> *atomic.Bool: a client waits
	repairLimiter      *rate.Limiter             // of all repairs
	health             healthReport
	failures           failureLog
	missingPins        missingPins
}

// NewBlobs returns the bytes of all machines as seen from this one.
func NewBlobs(cfg BlobsConfig) *Blobs {
	b := &Blobs{
		id: cfg.ID, zone: cfg.Zone, local: newDownloader(cfg.Local), members: cfg.Members, client: cfg.Client, upstreams: cfg.Outside,
		timeouts: cfg.Patience.withDefaults(), log: cfg.Log,
		placementSlots: make(chan struct{}, maxPlacements), linkQueues: linkQueues{log: cfg.Log},
		verifiedSizes: newVerifiedSizes(),
		chains:        newChainRegistry(cfg.ID),
		linkLimits:    newLinkLimits(cfg.ZoneRate),

		relatives: cfg.Relatives, scratch: cfg.Scratch, alwaysDeltas: cfg.AlwaysDeltas, deltas: newDeltaCache(), rebuilds: newRebuildPool(),

		buffers: &sync.Pool{New: func() any { return new([copyBufferSize]byte) }},

		names: cfg.Names, pins: cfg.Pins, cacheSize: cfg.CacheSize, started: time.Now(),
		grace:         cmp.Or(cfg.Grace, 24*time.Hour),
		settleDelay:   cmp.Or(cfg.Settle, 10*time.Minute),
		repairLimiter: newRepairLimiter(cmp.Or(cfg.RepairRate, 64<<20)),
		passSlot:      make(chan struct{}, 1), garbageListSlot: make(chan struct{}, 1), passDue: make(chan struct{}, 1),
	}
	b.tasks.start(context.Background(), b.watchMembership)
	return b
}

// Close gives up placing what is still being placed and waits for it; the
// bytes are on this disk. Downloads end with the Store, requests with the
// peer server.
func (b *Blobs) Close() {
	b.tasks.close()
	b.deltas.close()
}

// Open returns the blob d: the local file, or a copy that grows while it is
// fetched from other nodes. ErrBlobUnknown means that every member denied
// having it, ErrUnavailable that some could not be asked.
//
// A read goes through these steps, and ends at the first that has the blob:
//
//  1. The local disk: a whole copy (Local.Open).
//  2. The download of d that runs here already (Local.Fill joins it).
//  3. A new download, which the disk writes and the reader follows. It asks
//     download.Next for a source, and again at the byte reached whenever one fails:
//     a. the neighbour that the zone head names (take);
//     b. the node that another zone referred this one to;
//     c. the zone head, the owners and the next ranks, one by one (round);
//     d. all other members, several at once; then those that seem down;
//     e. nodes that lately sent wrong bytes of d.
//  4. With a full disk the same sources, without a copy here (passThrough).
//
// What comes from another zone waits for that zone's rate (crossing). A reader that
// is far ahead of the download gets small parts by themselves (ahead).
func (b *Blobs) Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	f, size, err := b.local.Open(ctx, d)
	if err == nil || !errors.Is(err, oci.ErrBlobUnknown) {
		return f, size, err
	}
	f, size, err = b.local.FillFrom(ctx, d, b.newDownload(d, true))
	b.unthrottle(d)
	if errors.Is(err, oci.ErrDiskFull) {
		b.Wake()
		f, size, err = b.openProxied(ctx, d)
	}
	if err != nil {
		return nil, 0, fmt.Errorf("fetch blob: %w", asOCIError(err))
	}
	return b.withRangeFetching(ctx, d, f, size), size, nil
}

// Put stores the blob d here and places it on its owners. After an
// ErrUnavailable the bytes are here all the same, so that a retry is cheap.
func (b *Blobs) Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error {
	b.recentPushes.add(d)
	if err := b.local.Put(ctx, d, size, r); err != nil {
		return err
	}
	return b.replicate(ctx, d, "")
}

// Renew marks d, which Put placed, used again here and on its owners, and sends
// it to those that lack it. ErrOverdue says that it is not here any more.
func (b *Blobs) Renew(ctx context.Context, d digest.Digest) error {
	b.recentPushes.add(d)
	if _, held := b.local.Touch(d); !held {
		return oci.ErrOverdue
	}
	return b.replicate(ctx, d, "")
}

// asOCIError makes an error of a wait that ended into one that clients know.
func asOCIError(err error) error {
	var known *oci.Error
	if errors.As(err, &known) {
		return err
	}
	return oci.ErrUnavailable.Wrap(err)
}

// taskGroup is the goroutines that outlive the request they were started for.
type taskGroup struct {
	mu      sync.Mutex
	closed  bool
	cancels map[*context.CancelFunc]struct{}
	running sync.WaitGroup
}

// start calls f in a goroutine with ctx's values but its own end, which close
// brings about. It returns false after close.
func (c *taskGroup) start(ctx context.Context, f func(context.Context)) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	if c.cancels == nil {
		c.cancels = map[*context.CancelFunc]struct{}{}
	}
	c.cancels[&cancel] = struct{}{}
	c.running.Go(func() {
		defer func() {
			cancel()
			c.mu.Lock()
			delete(c.cancels, &cancel)
			c.mu.Unlock()
		}()
		f(ctx)
	})
	return true
}

func (c *taskGroup) close() {
	c.mu.Lock()
	c.closed = true
	for cancel := range c.cancels {
		(*cancel)()
	}
	c.mu.Unlock()
	c.running.Wait()
}
