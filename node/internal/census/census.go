package census

import (
	"context"
	"log/slog"
	"net/http"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// Catalog is the part of metadata.Catalog that a Census reads.
type Catalog interface {
	Sync(ctx context.Context) error
	Applied() uint64
	WaitApplied(ctx context.Context, index uint64) error
	WantedUnsized(after digest.Digest, n int) ([]metadata.Want, error)
	BlobUses(ds []digest.Digest) ([]metadata.BlobUse, error)
}

// Blobs tells which of ds a member holds durably, and for which it has no room. mesh.Blobs implements it.
type Blobs interface {
	CopyStates(ctx context.Context, node string, ds []digest.Digest) ([]ring.CopyState, error)
}

// Bucket has the saved blobs. mesh.Bucket describes the methods.
type Bucket interface {
	Has(d digest.Digest) bool
	RelievedZones(d digest.Digest) []string
	IsReadable(ctx context.Context, d digest.Digest) bool
}

// Members is the current membership. mesh.Members implements it.
type Members interface {
	Ring() *ring.Ring
	Changed() <-chan struct{}
}

// Config holds the dependencies of a Census. All fields but Bucket and OnLoss are required.
type Config struct {
	ID      string // this node's UUID
	Catalog Catalog
	Blobs   Blobs
	Members Members
	Bucket  Bucket
	Client  *http.Client // sends requests to https://<member UUID>/
	// IsReady reports whether this node serves reads. Before that, its metadata may be incomplete,
	// and gossip may not have found the other members.
	IsReady func() bool
	// HasLeader lets a summary skip the wait for a leader that is known to be missing.
	HasLeader func() bool
	// OnLoss receives blobs that this node counts, when they are found to have no live copy; or nil, if
	// there are too many to list. It may block, and is called again after an error.
	OnLoss func(ctx context.Context, ds []digest.Digest) error
	Log    *slog.Logger
}

const (
	// maxPending limits the blobs that wait for their first check. Beyond it, a scan replaces them.
	maxPending = 50_000
	// maxDamaged limits the damaged copies that wait to be announced. The reporters' next reconcile
	// passes find the others.
	maxDamaged = 100
)

// Census keeps this node's counts current, and sums those of all nodes. It is safe for concurrent
// use.
type Census struct {
	cfg  Config
	wake chan struct{} // capacity 1; tells Run that a report or a damaged copy is waiting

	inbox struct {
		sync.Mutex // taken by Raft's FSM goroutine, so never held for long
		pending    []digest.Digest
		damaged    []digest.Digest
		needsScan  bool
	}

	mu        sync.Mutex
	ledger    ledger
	view      string        // the view under which ledger is complete; "" if it is not
	requested uint64        // number of the latest request for a report
	served    uint64        // number of the latest request whose checks are in ledger
	stepped   chan struct{} // closed and replaced after each step of the worker

	summaries cached.Value[Summary]
	losses    lossQueue
}

// New returns a Census that only collects events. It exists before the Catalog, which calls OnBlobs
// while it opens. Call Connect before any method other than OnBlobs and OnDamaged.
func New() *Census {
	return &Census{wake: make(chan struct{}, 1), ledger: newLedger(maxEntries), stepped: make(chan struct{}), losses: lossQueue{due: make(chan struct{}, 1)}}
}

// Connect gives c its dependencies.
func (c *Census) Connect(cfg Config) { c.cfg = cfg }

// OnBlobs queues blobs for a check, or all blobs if ds is nil. It does not block.
func (c *Census) OnBlobs(ds []digest.Digest) {
	c.inbox.Lock()
	defer c.inbox.Unlock()
	if ds == nil || len(c.inbox.pending)+len(ds) > maxPending {
		c.inbox.pending = nil
		c.inbox.needsScan = true
		return
	}
	c.inbox.pending = append(c.inbox.pending, ds...)
}

// OnDamaged tells the reporter of d that a copy was discarded or has vanished. It does not block.
func (c *Census) OnDamaged(d digest.Digest) {
	c.inbox.Lock()
	defer c.inbox.Unlock()
	if len(c.inbox.damaged) < maxDamaged {
		c.inbox.damaged = append(c.inbox.damaged, d)
	}
	backoff.Wake(c.wake)
}

// OnPass takes the findings of a reconcile pass, which notices copies that vanished without an
// event. short is the number of blobs that lack a copy, and listed names them unless there are many.
func (c *Census) OnPass(short int64, listed []digest.Digest) {
	switch {
	case len(listed) > 0:
		c.OnBlobs(listed)
	case short > c.Current().Short:
		c.OnBlobs(nil)
	}
}

// takeInbox returns and clears the queued events.
func (c *Census) takeInbox() (pending, damaged []digest.Digest, needsScan bool) {
	in := &c.inbox
	in.Lock()
	defer in.Unlock()
	pending = in.pending
	damaged = in.damaged
	needsScan = in.needsScan
	in.pending = nil
	in.damaged = nil
	in.needsScan = false
	return pending, damaged, needsScan
}
