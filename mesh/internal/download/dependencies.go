package download

import (
	"context"
	"io"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Store is this node's disk. mesh.Local describes the methods.
type Store interface {
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	Peek(d digest.Digest) (io.ReadSeekCloser, int64, error)
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error)
	ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error
	Follow(ctx context.Context, d digest.Digest, ahead int64) (io.ReadSeekCloser, int64, bool)
	SparseCopy(d digest.Digest) (SparseCopy, error)
	Has(d digest.Digest) bool
	CanRead(d digest.Digest) bool
	Touch(d digest.Digest) (size int64, held bool)
	Check(ctx context.Context, d digest.Digest) error
	Fits(n int64) bool
	Full() error
	GrowingCopies
}

// Sender supplies the bytes of a download. Package disk declares the same interface, so that neither
// package imports the other.
type Sender = interface {
	// Next returns the blob's bytes from offset off, and the size of the whole blob. It gives up
	// when ctx ends. When the returned body fails, ends early or stalls, Next is called again with
	// the offset reached, and should switch to another source. An error from Next ends the download.
	Next(ctx context.Context, off int64) (body io.ReadCloser, size int64, err error)
	// Held reports whether the current body is stalled through no fault of its source, for example
	// by a rate limit. It is called while a Read is blocked.
	Held() bool
	// Lied is called once, after the last body is closed, if the complete blob does not match its
	// digest. The caller does not know which source sent the wrong bytes.
	Lied()
	// Resumes reports whether the first body may start in the middle of the blob, where an earlier
	// download stopped.
	Resumes() bool
	// Stored is called once the blob is stored durably.
	Stored(size int64)
}

// SparseCopy is the file of a running download. Package disk declares the same interface, and describes it.
type SparseCopy = interface {
	WriteAt(ctx context.Context, p []byte, off int64) error
	ReadPresent(p []byte, off int64) (int, error)
	Present() oci.RangeSet
	Done() <-chan struct{}
}

// GrowingCopies is the part of a Store that knows its readers of blobs which are being downloaded.
type GrowingCopies interface {
	// IsGrowing reports whether the Store has opened f on a growing copy.
	IsGrowing(f io.Reader) bool
	// AllowRanges lets such a reader return bytes beyond a gap, and the end of the blob before it is verified. The
	// byte that arrives last of all still waits for that. Other readers are left alone.
	AllowRanges(f io.Reader)
}

// Upstreams supplies the blobs of mirrored repositories. mesh.Outside describes the methods.
type Upstreams interface {
	Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (body io.ReadCloser, size int64, told http.Header, err error)
	FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
	FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
	GivesDeltas(ctx context.Context, d digest.Digest) bool
	DescribeFetch(d digest.Digest) FetchState
}

// FetchState is what the upstreams know about this node's download of a blob. It is the zero value if they have none.
type FetchState struct {
	Size int64 // of the blob, perhaps before any manifest of the mesh names it; 0 if unknown
	// HasNoDeltas is set once the upstream has shown that it is another kind of registry.
	HasNoDeltas bool
	// IsMetered makes the download behave as with Config.AlwaysDeltas, as at a site with a budget.
	IsMetered bool
	// IsFromRemoteCentre marks a site's download from a centre beyond its local network. While nobody waits for it, it takes
	// a delta at any speed, because the speed of such a link does not tell its price.
	IsFromRemoteCentre bool
	// IsInNewRepository marks a download for a site's list in a repository of which the site has served no tag.
	IsInNewRepository bool
	// IsBackgroundPaused is set while only bytes that a client waits for may be fetched.
	IsBackgroundPaused bool
	// IsLinkAlive is set if other downloads on the same connection receive bytes. This one is then silent only because it is
	// their turn, and asking again would waste its bytes that are already queued.
	IsLinkAlive bool
}
