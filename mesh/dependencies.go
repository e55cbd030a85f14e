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
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error)
	Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error)
	Size(ctx context.Context, u oci.Upload) (int64, error)
	Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error)
	Cancel(ctx context.Context, u oci.Upload) error

	// Fill joins the running download of d, or starts one from src. Whenever a body fails, src is
	// called again with the offset reached. The download outlives ctx and its readers.
	Fill(
		ctx context.Context, d digest.Digest, src func(ctx context.Context, off int64) (io.ReadCloser, int64, error),
	) (io.ReadSeekCloser, int64, error)
	// Obtain is like Fill, but waits for the download. It returns nil once d is stored durably.
	Obtain(ctx context.Context, d digest.Digest, src func(ctx context.Context, off int64) (io.ReadCloser, int64, error)) error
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
}

// store is all that Blobs needs of the disk. disk.Store implements it, and completeStore adapts any other Local.
type store interface {
	Local
	downloader
	sparseStore
	stagingStore
	fingerprintStore
	uploadMover
	spillingStore
	blobVerifier
	roomMeter
	readProber
	deltas.JournalStore
	reconcile.UseClock
}

// sparseStore is a Local whose downloads can have gaps. disk.Store implements it.
type sparseStore interface {
	SparseCopy(d digest.Digest) (download.SparseCopy, error)
	// Fits reports whether n bytes can be written without eviction.
	Fits(n int64) bool
}

// blobVerifier is a Local that can verify a stored blob, and quarantines it if it is damaged.
type blobVerifier interface {
	Check(ctx context.Context, d digest.Digest) error
}

// readProber is a Local that can tell whether it serves a blob without waiting for a write. disk.Store implements it.
type readProber interface {
	CanRead(d digest.Digest) bool
}

// roomMeter is a Local that knows how many bytes it can write without eviction. disk.Store implements it.
type roomMeter interface {
	Room() (int64, error)
}

// downloader is a Local that downloads from a Sender, and so can use the Sender's methods besides
// Next. disk.Store implements it.
type downloader interface {
	FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error)
	ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error
}

// Pins tells which blobs this node's zone must hold, whichever nodes own them.
type Pins interface {
	// Pinned reports for each of ds whether it is pinned. A nil result means that none is.
	Pinned(ds []digest.Digest) ([]bool, error)
}

// PinCopies is implemented by a Pins whose pins can ask for more than one copy in the zone.
type PinCopies interface {
	// PinnedCopies returns for each of ds how many nodes of the zone must hold it, or 0 if it is not
	// pinned. A nil result means that none is.
	PinnedCopies(ds []digest.Digest) ([]int, error)
}

// evictingStore is a Local that asks for evictions when it runs out of room. disk.Store implements
// it.
type evictingStore interface {
	// AttachEvictor registers evictor. run calls it, one call at a time, until ctx ends.
	AttachEvictor(
		evictor func(ctx context.Context, goal reconcile.EvictionGoal) (freed, evictable int64, err error),
	) (run func(ctx context.Context))
}
