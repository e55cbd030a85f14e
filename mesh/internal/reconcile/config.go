package reconcile

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// Config holds the dependencies and settings of a Reconciler.
type Config struct {
	Self    *peers.Self
	Peers   *peers.Client
	Store   Store
	Copier  Copier
	Catalog Names  // without it, no pass runs
	Pins    Pins   // nil if nothing is pinned
	Mirror  Mirror // nil if nothing is mirrored
	Bucket  Bucket

	CacheSize    int64         // byte limit for copies that this node does not own; 0 means no limit
	RepairRate   int64         // bytes per second at which Copier works, for estimates
	Grace        time.Duration // how long an unreferenced blob stays after its last use; 0 means a day
	Settle       time.Duration // how long after startup a pass deletes nothing; 0 means 10 minutes
	RangeReadTTL time.Duration // how long a reader of ranges may pause and still find a blob that exceeds the cache
}

// Copier moves blobs between this node and others. It is throttled until a client waits for the blob.
type Copier interface {
	// Download stores a durable copy of d on this node. ErrBlobUnknown means that every member denied having it.
	Download(ctx context.Context, repo string, d digest.Digest, cause link.Cause) error
	// Prefetch is Download for a copy that counts towards the cache's size.
	Prefetch(ctx context.Context, repo string, d digest.Digest) error
	// Send sends the local copy of d to the given nodes, and returns how many copies it made.
	Send(ctx context.Context, d digest.Digest, to []ring.Node, cause link.Cause) int
	// Transfers returns the transfers that this node is receiving.
	Transfers() []Transfer
}

// Transfer is a running download of a blob from one node to another.
type Transfer struct {
	Digest   digest.Digest `json:"digest"`
	From     string        `json:"from"`     // ID of the sending node
	To       string        `json:"to"`       // ID of the receiving node
	Received int64         `json:"received"` // bytes so far, including those from earlier sources
	Size     int64         `json:"size"`
	Rate     int64         `json:"rate,omitempty"` // current bytes per second from this source
	Repair   bool          `json:"repair"`         // false if the download began for a client, on this node or another in its zone

	IsBackground bool         `json:"background,omitempty"`   // no client waits now
	DeltaStage   deltas.Stage `json:"deltaStage,omitempty"`   // empty unless the blob comes as a delta
	DeltaPercent int          `json:"deltaPercent,omitempty"` // of DeltaStage
}

// Store is this node's disk. mesh.Local describes the methods.
type Store interface {
	Has(d digest.Digest) bool
	Touch(d digest.Digest) (size int64, held bool)
	Full() error
	Remove(d digest.Digest, cutoff time.Time) (removed bool, err error)
	DigestLister
	UseClock
	RoomMeter
}

// RoomMeter is the part of a Store that knows its free space. disk.Store describes the methods.
type RoomMeter interface {
	Room() (int64, error)
	Fits(n int64) bool
}

// Pins tells which blobs this node's zone must hold. mesh.Pins describes the method.
type Pins interface {
	PinnedCopies(ds []digest.Digest) ([]int, error)
}

// Mirror tells which blobs an upstream can supply again. mesh.Outside describes the methods.
type Mirror interface {
	Mirrored(ds []digest.Digest) (only, again []bool, err error)
	IsLoose(d digest.Digest) bool
	EvictionRanker
}

// Names is the metadata as a reconcile pass uses it. The metadata is the authority on which blobs
// must be kept. Reads other than Sync are answered by this node's replica.
type Names interface {
	// Sync waits until this replica has everything that was committed before the call, and returns
	// the log's time. That time is recent even if nothing has been written for long. Afterwards the
	// ring has all members that had joined before the call.
	Sync(ctx context.Context) (time.Time, error)
	// Wanted returns, in digest order, up to n blobs that some node must hold, starting after the
	// given digest ("" for the beginning).
	Wanted(after digest.Digest, n int) ([]Wanted, error)
	// Referenced reports for each digest whether anything in the metadata references it.
	Referenced(ds []digest.Digest) ([]bool, error)
	// Lost records that no member holds d. It has no effect if a push referenced d at or after
	// since, which is in log time.
	Lost(ctx context.Context, d digest.Digest, since time.Time) error
	// Found records that a member holds d again.
	Found(ctx context.Context, d digest.Digest) error
	SizeReader
	UnappliedLog
}

// Wanted is a blob that some node must hold.
type Wanted struct {
	Digest digest.Digest
	Size   int64 // -1 if the metadata has no size
	Lost   bool  // the blob is recorded as lost
}
