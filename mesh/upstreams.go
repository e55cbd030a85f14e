package mesh

import (
	"context"
	"io"
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Outside gives access to the upstreams that this mesh mirrors.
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
}

// upstreamSource is all that Blobs needs of the upstreams. mirror.Mirror implements it, and completeUpstreams adapts
// any other Outside.
type upstreamSource interface {
	Outside
	upstreamRangeFetcher
	backgroundFetcher
	sharedLinkWatcher
	deltaPreferrer
	slowLinkAssumer
	fetchSizer
	EvictionRanker
}

// upstreamRangeFetcher is an Outside that can fetch a part of a blob. It fails under the same
// conditions as Fetch, and if the upstream ignores ranges.
type upstreamRangeFetcher interface {
	FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
}

// backgroundFetcher is an Outside that has its own limits for what no client waits for.
type backgroundFetcher interface {
	// SetAwaited says whether a client waits for the body that Fetch returns for d.
	SetAwaited(d digest.Digest, isAwaited bool)
	// BackgroundPolicy reports whether d must be stored even if the cache is too small for it, and whether bytes
	// that no client waits for may be fetched now.
	BackgroundPolicy(d digest.Digest) (isRequired, isAllowed bool)
	// FetchRangeInBackground is FetchRange within those limits.
	FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
}

// sharedLinkWatcher is an Outside whose downloads can share one connection. A download is then silent
// while it is the others' turn, and asking again would waste its bytes that are already queued.
type sharedLinkWatcher interface {
	IsLinkAlive(d digest.Digest) bool
}

// deltaPreferrer is an Outside that can have single downloads behave as with AlwaysDeltas, such as
// those of a site with a budget.
type deltaPreferrer interface {
	PrefersDeltas(d digest.Digest) bool
}

// slowLinkAssumer is an Outside that knows for which downloads no client waits.
type slowLinkAssumer interface {
	// AssumesSlowLink reports whether no client waits for d.
	AssumesSlowLink(d digest.Digest) bool
}

// fetchSizer is an Outside that knows the size of a blob before any manifest of the mesh names it.
type fetchSizer interface {
	// ExpectedSize returns 0 if the size is unknown.
	ExpectedSize(d digest.Digest) int64
}

// Import downloads d from its upstream to this node, unless another live member has a copy. It calls
// grows as soon as other nodes can follow the growing copy, and returns nil once a complete copy is
// durable, here or on that member. resume means that members may already have a partial copy, which
// is then used first. It returns ErrOverdue if the download has ended because nothing needs the rest of the blob.
func (b *Blobs) Import(ctx context.Context, d digest.Digest, resume bool, grows func()) error {
	ctx, read := oci.TakeRead(ctx, d)
	return b.downloads.Import(ctx, d, read, resume, grows)
}
