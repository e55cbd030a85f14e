package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Outside gives access to the upstreams that this mesh mirrors. mirror.Mirror implements it.
type Outside interface {
	// Mirrored reports two things for each of ds, which must be referenced: whether only mirrored
	// repositories reference it, and whether it can be fetched again because one of their upstreams
	// is still in use.
	Mirrored(ds []digest.Digest) (only, again []bool, err error)
	// IsLoose reports whether an unreferenced blob came from an upstream, and so can be fetched
	// again.
	IsLoose(d digest.Digest) bool
	// GivesDeltas reports whether the upstream that Fetch would use for d is also a mesh, and so can
	// send deltas.
	GivesDeltas(ctx context.Context, d digest.Digest) bool
	// Fetch returns the bytes of d from offset off, and the size of the whole blob. It fails at once
	// unless this node is currently assigned to fetch d.
	//
	// ask holds the request headers that offer delta bases, if any. Fetch must not reveal to an
	// upstream any base outside that upstream's own repositories. The body is a delta only if the
	// response headers, told, include IM.
	//
	// A download that has started retries after an error, unless the error has a method Final().
	Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (body io.ReadCloser, size int64, told http.Header, err error)
	// FetchRange returns a part of d. It fails under the same conditions as Fetch, and if the upstream ignores ranges.
	FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
	// FetchRangeInBackground is FetchRange within the limits for what no client waits for.
	FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
	// DescribeFetch returns what the upstreams know about this node's download of d.
	DescribeFetch(d digest.Digest) FetchState
	// AttachDemands is called once, before any download. Each job then calls add before it calls Import, and so
	// shares its record of who waits with the download.
	AttachDemands(add func(digest.Digest, *Interest) (remove func()))
	EvictionRanker
}

// noUpstreams stands in for the upstreams of a mesh that mirrors nothing.
type noUpstreams struct{}

func (noUpstreams) GivesDeltas(context.Context, digest.Digest) bool { return false }
func (noUpstreams) DescribeFetch(digest.Digest) FetchState          { return FetchState{} }

func (noUpstreams) Fetch(context.Context, digest.Digest, int64, http.Header) (io.ReadCloser, int64, http.Header, error) {
	return nil, 0, nil, oci.ErrBlobUnknown
}

func (noUpstreams) FetchRange(context.Context, digest.Digest, int64, int64) (io.ReadCloser, error) {
	return nil, errors.ErrUnsupported
}

func (noUpstreams) FetchRangeInBackground(context.Context, digest.Digest, int64, int64) (io.ReadCloser, error) {
	return nil, errors.ErrUnsupported
}

// Import downloads d from its upstream to this node, unless another live member has a copy. It calls
// grows as soon as other nodes can follow the growing copy, and returns nil once a complete copy is
// durable, here or on that member. resume means that members may already have a partial copy, which
// is then used first. It returns ErrOverdue if the download has ended because nothing needs the rest of the blob.
func (b *Blobs) Import(ctx context.Context, d digest.Digest, read oci.Read, resume bool, grows func()) error {
	return b.downloads.Import(ctx, d, read, resume, grows)
}
