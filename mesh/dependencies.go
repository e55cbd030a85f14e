package mesh

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// Local is this node's blob store. disk.Store implements it.
type Local interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	// Peek is Open, but does not mark the blob as used.
	Peek(d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error)
	Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error)
	Size(ctx context.Context, u oci.Upload) (int64, error)
	Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error)
	Cancel(ctx context.Context, u oci.Upload) error

	// FillFrom joins the running download of d, or starts one. The download outlives ctx and its readers.
	FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error)
	// ObtainFrom is like FillFrom, but waits for the download. It returns nil once d is stored durably.
	ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error
	// SparseCopy returns the file of the running download of d, which can have gaps.
	SparseCopy(d digest.Digest) (download.SparseCopy, error)
	// Follow opens the growing copy of d if that has more than ahead bytes now. A negative ahead
	// also accepts a copy without any bytes, once its size is known.
	Follow(ctx context.Context, d digest.Digest, ahead int64) (io.ReadSeekCloser, int64, bool)
	// Touch marks d as used if it is stored durably.
	Touch(d digest.Digest) (size int64, held bool)
	// Full returns an error while the disk accepts no writes.
	Full() error
	// Has reports whether d is stored durably. It does not mark d as used.
	Has(d digest.Digest) bool
	// Walk calls fn for each durable blob whose digest sorts after the given one, in digest order,
	// until fn returns false. used is the time of the blob's last use.
	Walk(ctx context.Context, after digest.Digest, fn func(d digest.Digest, size int64, used time.Time) bool) error
	// Remove deletes d unless it was used at or after cutoff. The check and the deletion are atomic
	// with respect to Touch and to commits, which also mark a blob as used.
	Remove(d digest.Digest, cutoff time.Time) (removed bool, err error)
	// CanRead reports whether Open serves d without waiting for a write.
	CanRead(d digest.Digest) bool
	// Check verifies a stored blob, and quarantines it if it is damaged.
	Check(ctx context.Context, d digest.Digest) error
	// MarkVerified records that the recipient of what f has read found the digest to be right. The store verifies
	// a blob that is read repeatedly, which would cost every push with two copies a second hash.
	MarkVerified(f io.Reader)
	// AttachEvictor registers evictor, which a full store asks for room. run calls it, one call at a time, until
	// ctx ends.
	AttachEvictor(
		evictor func(ctx context.Context, goal reconcile.EvictionGoal) (freed, evictable int64, err error),
	) (run func(ctx context.Context))

	stagingStore
	fingerprintStore
	uploadMover
	spillingStore
	download.GrowingCopies
	deltas.JournalStore
	deltas.DerivedStore
	reconcile.DigestLister
	reconcile.RoomMeter
	reconcile.UseClock
}

// Pins tells which blobs this node's zone must hold, whichever nodes own them.
type Pins interface {
	// PinnedCopies returns for each of ds how many nodes of the zone must hold it, or 0 if it is not
	// pinned. A nil result means that none is.
	PinnedCopies(ds []digest.Digest) ([]int, error)
}
