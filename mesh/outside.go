package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// Blobs of mirrored repositories come from registries outside. For each such blob
// one node fetches it from there, whom package node/mirror chooses, and to the
// others its copy is one that grows like any other. What is outside waits for
// nobody here, so that a download from there can be in no circle.

// Outside is the registries that this mesh mirrors.
type Outside interface {
	// Mirrored reports of each of ds, which something names, whether only
	// mirrored repositories do, and whether it can be had again, since the upstream
	// of one of these is asked.
	Mirrored(ds []digest.Digest) (only, again []bool, err error)
	// IsLoose reports of a blob that nothing names whether it came from outside, and
	// can be had again.
	IsLoose(d digest.Digest) bool
	// GivesDeltas reports whether the registry that Fetch would ask for d is a mesh too.
	GivesDeltas(ctx context.Context, d digest.Digest) bool
	// Fetch returns the bytes of d from off on and the size of the whole, where
	// this node is the one to fetch d now; else an error at once. The headers in ask
	// say which deltas will do instead, if any. Only where those of the answer have IM,
	// the body is one. A download that has begun asks again after an error, unless that
	// has a method Final().
	Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (body io.ReadCloser, size int64, told http.Header, err error)
}

// probeTimeout is how long a node that is to fetch a blob from outside waits for the
// others to say that they have it.
const probeTimeout = time.Second

// upstreamID stands for the registry in what is told of a download, and for the zone that
// it is in.
const upstreamID = "outside"

// Import makes a copy of d here from outside, unless another live member has one.
// It calls grows as soon as others can follow a copy that is being made, and returns
// nil once a whole one is held durably, here or there. resume says that others may have a
// part of d already: then theirs comes first.
func (b *Blobs) Import(ctx context.Context, d digest.Digest, resume bool, grows func()) error {
	if b.local.Has(d) || !resume && b.isHeldByOtherMember(ctx, d) {
		return nil
	}
	dl := b.newDownload(d, true)
	dl.isImport, dl.resumesImport = true, resume
	f, _, err := b.local.FillFrom(ctx, d, dl)
	if errors.Is(err, oci.ErrDiskFull) {
		b.Wake()
	}
	if err != nil {
		return fmt.Errorf("import blob: %w", asOCIError(err))
	}
	b.unthrottle(d)
	free := context.AfterFunc(ctx, func() { _ = f.Close() })
	_, err = f.Read(make([]byte, 1)) // others follow a copy that has some bytes
	if free() {
		_ = f.Close()
	}
	if err != nil && err != io.EOF {
		return fmt.Errorf("import blob: %w", asOCIError(err))
	}
	grows()
	return b.local.ObtainFrom(ctx, d, dl)
}

// Adopt has the owners of d hold a copy, and this node, as after a push of d here.
func (b *Blobs) Adopt(ctx context.Context, d digest.Digest) error {
	if err := b.downloadAtRepairRate(ctx, d, CauseRepair); err != nil {
		return fmt.Errorf("copy blob: %w", asOCIError(err))
	}
	return b.replicate(ctx, d, "")
}

// isHeldByOtherMember reports whether another member says at once that it holds d.
func (b *Blobs) isHeldByOtherMember(ctx context.Context, d digest.Digest) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found := make(chan struct{}, 1)
	b.forEachLiveNode(b.members.Ring().Nodes(), func(_ int, node string) {
		if node == b.id || ctx.Err() != nil {
			return
		}
		if held, err := b.requestHoldings(ctx, node, []digest.Digest{d}, ""); err == nil && held[0] {
			select {
			case found <- struct{}{}:
			default:
			}
			cancel() // the others need not answer
		}
	})
	return len(found) > 0
}

// openSourceOnce is one round over the sources. The registry outside is the last of them,
// and for a blob that this node imports the only one but for what others have of
// it since before.
func (dl *download) openSourceOnce(ctx context.Context, off int64) (io.ReadCloser, error) {
	find := dl.openFromMembers
	if dl.isImport {
		find = dl.openPartialCopy
	}
	body, err := find(ctx, off)
	if err == nil || dl.b.upstreams == nil {
		return body, err
	}
	return dl.openUpstream(ctx, off)
}

// openPartialCopy asks the live members for a copy that has more than off bytes, if there
// may be one.
func (dl *download) openPartialCopy(ctx context.Context, off int64) (io.ReadCloser, error) {
	if !dl.resumesImport {
		return nil, errNoSource
	}
	var ids []string
	for _, n := range dl.b.members.Ring().Nodes() {
		if n.ID != dl.b.id && !n.Down && !dl.b.isUnresponsive(n.ID) {
			ids = append(ids, n.ID)
		}
	}
	asking, cancel := context.WithTimeout(ctx, probeTimeout)
	id, ok := dl.findHolder(asking, ids, off)
	cancel()
	if !ok {
		return nil, errNoSource
	}
	dl.joinChainAsOrigin(ctx, off)
	ctx, stop := context.WithCancel(ctx)
	body, err := dl.openFromNode(ctx, blobRequest{node: id, off: off})
	if err != nil {
		stop()
		return nil, err
	}
	return partialCopyBody{body, stop}, nil
}

// partialCopyBody is the body of a copy that others have in part. Where it stops they wait for
// this node, which asks outside for the rest then.
type partialCopyBody struct {
	io.ReadCloser
	stop context.CancelFunc
}

// Read implements io.Reader.
func (b partialCopyBody) Read(p []byte) (int, error) {
	silent := time.AfterFunc(probeTimeout, b.stop)
	defer silent.Stop()
	return b.ReadCloser.Read(p)
}

// Close implements io.Closer.
func (b partialCopyBody) Close() error {
	defer b.stop()
	return b.ReadCloser.Close()
}

// openUpstream asks the registry outside for the bytes from off on. Another mesh may send a delta.
func (dl *download) openUpstream(ctx context.Context, off int64) (io.ReadCloser, error) {
	q, reqHeader := blobRequest{node: upstreamID, off: off}, http.Header{}
	var resp deltaResponse
	result := dl.prepareDeltaRequest(ctx, upstreamID, &q)
	q.end = 0 // a registry may not serve ranges: no sample, but a trial of the link
	if len(q.bases) > 0 && !dl.b.upstreams.GivesDeltas(ctx, dl.digest) {
		q.bases = nil
	}
	q.setDeltaHeaders(reqHeader)
	body, size, respHeader, err := dl.b.upstreams.Fetch(ctx, dl.digest, off, reqHeader)
	if err == nil && result != "" && dl.b.upstreams.GivesDeltas(ctx, dl.digest) { // which its answer has shown
		resp.result = result
	}
	if err == nil && len(q.bases) > 0 {
		var parseErr error
		if resp, parseErr = parseDeltaResponse(respHeader, respHeader.Get("IM") != "", q.bases); parseErr != nil {
			_ = body.Close()
			dl.b.log.Warn("a registry outside sent a delta that was not asked for; asking for the layer itself", "digest", dl.digest, "error", parseErr)
			dl.delta.disabledReason = deltaBroken
			dl.recordDeltaResult(upstreamID, deltaBroken)
			return dl.openUpstream(ctx, off) // names no bases now
		}
	}
	if err == nil && dl.size >= 0 && size != dl.size {
		_ = body.Close()
		dl.sizeMismatch = true
		err = fmt.Errorf("the blob has %d bytes outside and %d here", size, dl.size)
	}
	if err != nil {
		dl.upstreamErr = err
		return nil, err
	}
	dl.size = size
	if dl.storesCopy {
		dl.joinChainAsOrigin(ctx, off)
	}
	src := dl.trackSource(dl.decodeRemoteBody(ctx, dl.limitUpstreamBody(ctx, body, size-off), resp, q), upstreamID)
	dl.position.mu.Lock()
	defer dl.position.mu.Unlock()
	dl.position.source = "" // no node to be asked for anything
	return src, nil
}

// upstreamBody is a body from outside, which the zone's rate holds back like one from another
// zone. Its silence is not borne as that of a node would be.
type upstreamBody struct{ *crossZoneBody }

func (o upstreamBody) linkState() (crosses, held bool) { return false, o.isThrottled.Load() }

// limitUpstreamBody returns body, of which so many bytes are left, as it comes into this zone.
func (dl *download) limitUpstreamBody(ctx context.Context, body io.ReadCloser, remaining int64) sourceBody {
	ctx, cancel := context.WithCancel(ctx)
	return upstreamBody{&crossZoneBody{body: body, b: dl.b, ctx: ctx, cancel: cancel, from: upstreamID, cause: dl.currentCause, remaining: remaining, onThrottled: func() {}}}
}

// joinChainAsOrigin makes the download known to those who ask for it here, and gives it a place
// where this node is the head of its zone. Elsewhere it is followed for the bytes
// that it has.
func (dl *download) joinChainAsOrigin(ctx context.Context, off int64) {
	dl.register(ctx, off)
	place := dl.position.place
	if place == 0 && dl.b.localZoneHead(dl.digest) == dl.b.id {
		s := line.Step{Node: dl.b.id, At: off}
		place = dl.b.chains.ledger.Step(dl.digest, s, s, time.Now()).Place
	}
	dl.position.assign(place, "")
}

// classifyReferences returns how the metadata names each of ds, which it does not want; named
// says whether it names them at all.
func (b *Blobs) classifyReferences(ds []digest.Digest, named []bool) ([]refState, error) {
	all := make([]refState, len(ds))
	var lookup []digest.Digest
	var indexes []int // where they are in ds
	for i, d := range ds {
		switch {
		case named[i]:
			all[i] = refReferenced
			lookup, indexes = append(lookup, d), append(indexes, i)
		case b.upstreams != nil && b.upstreams.IsLoose(d):
			all[i] = refCached
		}
	}
	if b.upstreams == nil || len(lookup) == 0 {
		return all, nil
	}
	onlyMirrored, refetchable, err := b.upstreams.Mirrored(lookup)
	if err != nil {
		return nil, fmt.Errorf("what is mirrored: %w", err)
	}
	for i, at := range indexes {
		switch {
		case onlyMirrored[i] && refetchable[i]:
			all[at] = refCached
		case onlyMirrored[i]:
			all[at] = refOrphaned
		}
	}
	return all, nil
}
