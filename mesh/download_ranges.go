package mesh

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/peer"
)

const (
	// rangePollInterval is how often a reader far ahead of the download checks whether the download has
	// reached it, or whether its range can be fetched now.
	rangePollInterval = 50 * time.Millisecond
	// upstreamHoldback is the number of final bytes that are never fetched as a range from an upstream.
	// An upstream is not trusted like a member, so no client may complete the blob before it is verified.
	upstreamHoldback = 32 << 10
	// aheadHeader lets a node of the same zone request a range that the receiver's download has not
	// reached. The receiver fetches it as for a client, so that only one node of a chain uses the link.
	aheadHeader = "Flotilla-Ahead"
)

// growingCopy is a local copy that can be read while it is being downloaded.
type growingCopy interface {
	io.ReadSeekCloser
	// Lacks returns how many bytes must still arrive before a Read can return.
	Lacks() int64
	// Poll waits until a Read can return, and returns false if that takes longer than timeout.
	Poll(timeout time.Duration) bool
}

// upstreamRangeFetcher is an Outside that can fetch a part of a blob. It fails under the same
// conditions as Fetch, and for an upstream that is not a mesh.
type upstreamRangeFetcher interface {
	FetchRange(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
}

// rangeReader reads a growing copy, but has ranges far ahead of the download fetched separately. It
// serves clients that read many parts of a blob in parallel, and those that extract single files from
// a layer, which read its end first.
//
// A range has no digest of its own. Mutual TLS proves that a member sent it, and members store only
// verified blobs. Once the whole blob is here and verified, each range is compared with it, and a
// node that sent different bytes becomes a suspect (see suspectList). Clients verify what they have
// put together, or use the digests in the layer's own table of contents.
type rangeReader struct {
	growingCopy
	b        *Blobs
	ctx      context.Context // context of the client's request
	digest   digest.Digest
	size     int64
	off      int64
	dl       *download // nil until a read is far ahead or has waited
	isClosed atomic.Bool
}

// withRangeFetching wraps f in a rangeReader if it is a large growing copy, so that a client that
// seeks ahead need not wait for all earlier bytes.
func (b *Blobs) withRangeFetching(ctx context.Context, d digest.Digest, f io.ReadSeekCloser, size int64) io.ReadSeekCloser {
	if g, ok := f.(growingCopy); ok && size > minRangeGap {
		return &rangeReader{growingCopy: g, b: b, ctx: ctx, digest: d, size: size}
	}
	return f
}

// Read implements io.Reader.
func (r *rangeReader) Read(p []byte) (n int, err error) {
	if n = r.readFromFetchedRange(p); n > 0 {
		_, err = r.growingCopy.Seek(int64(n), io.SeekCurrent)
	} else {
		n, err = r.growingCopy.Read(p)
	}
	r.off += int64(n)
	return n, err
}

// readFromFetchedRange reads from a range that is fetched ahead of the download. It returns 0 once the caller
// should read the growing copy instead.
func (r *rangeReader) readFromFetchedRange(p []byte) int {
	for len(p) > 0 && r.off < r.size && !r.isClosed.Load() && r.ctx.Err() == nil {
		gap := r.Lacks()
		if r.dl == nil && gap > minParallelRangeGap {
			r.dl = r.b.chains.lookup(r.digest) // nil while the download changes its source
		}
		var grown <-chan struct{}
		if r.dl != nil && gap > 0 {
			var n int
			if n, grown = r.dl.ranges.readAt(p, r.off); n > 0 {
				return n
			}
		}
		if grown == nil && gap <= minParallelRangeGap {
			if gap <= 0 || r.waitOrFetchKeepAlive(gap) {
				break
			}
			continue
		}
		if grown == nil && r.dl != nil && r.dl.startRangeFetch(r.ctx, rangeRequest{off: r.off, readSize: len(p), gap: gap, blobSize: r.size}) {
			continue
		}
		select {
		case <-grown:
		case <-time.After(rangePollInterval):
		}
	}
	return 0
}

// waitOrFetchKeepAlive waits for a download that is at most gap bytes behind the reader, and reports whether it
// has caught up. If it stands still, as while the sender computes a delta, a few bytes are fetched ahead of it;
// reserveFetch allows that only beside other ranges. The wait is half the interval of keepAliveRangeFetch,
// because a source in this zone waits as long again.
func (r *rangeReader) waitOrFetchKeepAlive(gap int64) (isReadable bool) {
	if r.Poll(r.b.timeouts.Stall / 8) {
		return true
	}
	if r.dl == nil {
		r.dl = r.b.chains.lookup(r.digest)
	}
	if r.dl != nil {
		r.dl.startRangeFetch(r.ctx, rangeRequest{off: r.off, readSize: keepAliveRangeFetch, gap: gap, blobSize: r.size})
	}
	return false
}

// Seek implements io.Seeker.
func (r *rangeReader) Seek(offset int64, whence int) (int64, error) {
	off, err := r.growingCopy.Seek(offset, whence)
	if err == nil {
		r.off = off
	}
	return off, err
}

// Close implements io.Closer. It unblocks a pending Read.
func (r *rangeReader) Close() error {
	r.isClosed.Store(true)
	return r.growingCopy.Close()
}

// startRangeFetch starts to fetch bytes for a reader in the background, and reports whether it did.
// The fetch outlives the reader, because the download and other readers may wait for it.
func (dl *download) startRangeFetch(ctx context.Context, req rangeRequest) bool {
	b := dl.b
	store, ok := b.local.(sideFileStore)
	if !ok {
		return false
	}
	fetch, isFirst := dl.ranges.reserveFetch(req, b.timeouts.Stall/2)
	if fetch == nil {
		return false
	}
	if isFirst {
		b.tasks.start(ctx, dl.verifyRanges)
	}
	isStarted := b.tasks.start(ctx, func(ctx context.Context) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer dl.ranges.finishFetch(fetch.part)
		if !dl.ranges.prepareFetch(fetch.part, cancel, func() (sideFile, error) { return store.TempSideFile(dl.digest) }) {
			return
		}
		for _, node := range dl.rangeSources(fetch) {
			err := dl.fetchRangeFrom(ctx, node, fetch)
			if err == nil || ctx.Err() != nil || errors.Is(err, errRangeNotStored) {
				return
			}
			b.log.Debug("a node does not send a part of a blob", "node", node, "digest", dl.digest, "offset", fetch.off, "error", err)
		}
	})
	if !isStarted {
		dl.ranges.finishFetch(fetch.part)
	}
	return isStarted
}

// rangeSources returns the nodes to ask for a range: the download's source, and then a few that
// probably have the whole blob.
func (dl *download) rangeSources(fetch *rangeFetch) (nodes []string) {
	const limit = 4
	if fetch.source == upstreamID {
		return []string{upstreamID}
	}
	suspects := dl.b.suspects.forBlob(dl.digest)
	if fetch.source != "" && suspects[fetch.source].IsZero() {
		nodes = append(nodes, fetch.source)
	}
	for _, s := range dl.b.members.Ring().Sources(dl.digest, dl.b.id, dl.b.zone) {
		if len(nodes) < limit && s.ID != fetch.source && !s.Down && !dl.b.isUnresponsive(s.ID) && suspects[s.ID].IsZero() {
			nodes = append(nodes, s.ID)
		}
	}
	return slices.DeleteFunc(nodes, func(node string) bool {
		_, isRemote := dl.b.remoteZoneOf(node)
		return isRemote && !fetch.mayCrossLink
	})
}

var errRangeNotStored = errors.New("the range cannot be stored")

// fetchRangeFrom copies the rest of a fetch from node to its part, and advances fetch.off.
func (dl *download) fetchRangeFrom(ctx context.Context, node string, fetch *rangeFetch) error {
	b := dl.b
	body, err := dl.openRange(ctx, node, fetch)
	if err != nil {
		return err
	}
	defer body.Close()
	_, isRemote := b.remoteZoneOf(node)
	buf := make([]byte, 32<<10)
	for fetch.off < fetch.end {
		n, err := body.Read(buf[:min(int64(len(buf)), fetch.end-fetch.off)])
		if n > 0 {
			if err := dl.ranges.store(ctx, fetch.part, buf[:n], node, isRemote); err != nil {
				return fmt.Errorf("%w: %w", errRangeNotStored, err)
			}
			fetch.off += int64(n)
		}
		if err != nil && fetch.off < fetch.end {
			return err
		}
	}
	return nil
}

// openRange requests the remaining bytes of fetch from node. Reading the body fails if no bytes arrive for
// Patience.Link.
func (dl *download) openRange(ctx context.Context, node string, fetch *rangeFetch) (io.ReadCloser, error) {
	b, length := dl.b, fetch.end-fetch.off
	ctx, cancel := context.WithCancel(ctx)
	if node == upstreamID {
		upstream, ok := b.upstreams.(upstreamRangeFetcher)
		if !ok {
			cancel()
			return nil, errNoSource
		}
		body, err := upstream.FetchRange(ctx, dl.digest, fetch.off, fetch.end)
		if err != nil {
			cancel()
			return nil, err
		}
		return dl.limitUpstreamBody(ctx, idleTimeoutReader{body, b.timeouts.Link, cancel}, length), nil
	}
	q := blobRequest{node: node, digest: dl.digest, off: fetch.off, end: fetch.end, cause: CausePull, mayBeAhead: node == fetch.source}
	body, size, err := b.requestBlob(ctx, http.MethodGet, q)
	if err == nil && size != fetch.blobSize {
		_ = body.Close()
		err = fmt.Errorf("it has %d bytes there and %d elsewhere", size, fetch.blobSize)
	}
	if err != nil {
		cancel()
		return nil, err
	}
	return b.limitResponseBody(ctx, idleTimeoutReader{body, b.timeouts.Link, cancel}, node, length, func() Cause { return CausePull }, func() {}), nil
}

// openAheadForPeer opens the growing copy of a blob for a node of this zone that requests a range which the
// copy may not have reached yet.
func (b *Blobs) openAheadForPeer(ctx context.Context, q blobRequest) (io.ReadSeekCloser, int64, bool) {
	if _, isRemote := b.remoteZoneOf(peer.Caller(ctx)); !q.mayBeAhead || q.end == 0 || isRemote {
		return nil, 0, false
	}
	f, size, ok := b.local.Follow(ctx, q.digest, -1)
	if !ok {
		return nil, 0, false
	}
	return b.withRangeFetching(ctx, q.digest, f, size), size, true
}

// errRangeReached ends a body at a range that is already here, so that the download takes it.
var errRangeReached = errors.New("the next bytes were fetched as a range")

// sequentialBody is the body of a download's source. It frees the fetched ranges that it passes, or
// stops before them.
type sequentialBody struct {
	sourceBody
	dl   *download
	node string
	off  int64
	end  int64 // end of the requested bytes, or 0
}

// coordinateWithRanges records q.node as the source for the download's range fetches, and wraps body, the
// response to q, in a sequentialBody. It returns body unchanged if the blob is small or is not being stored.
func (dl *download) coordinateWithRanges(body sourceBody, q blobRequest, resp deltaResponse) sourceBody {
	if !dl.storesCopy || dl.size <= minRangeGap {
		return body
	}
	_, isRemote := dl.b.remoteZoneOf(q.node)
	dl.ranges.setSource(q.node, isRemote, resp)
	return &sequentialBody{sourceBody: body, dl: dl, node: q.node, off: q.off, end: q.end}
}

// Read implements io.Reader.
func (s *sequentialBody) Read(p []byte) (int, error) {
	stop, hasStop := s.dl.ranges.nextSkippableRange(s.off)
	if hasStop && stop <= s.off {
		delete(s.dl.tried, s.node) // the same node should serve what follows the range
		return 0, errRangeReached
	}
	if hasStop {
		p = p[:min(int64(len(p)), stop-s.off)]
	}
	s.dl.ranges.freeBefore(s.off)
	n, err := s.sourceBody.Read(p)
	if s.off += int64(n); err == io.EOF && s.off == s.end {
		delete(s.dl.tried, s.node)
	}
	return n, err
}

// openFetchedRange returns a body for the bytes from off if they were fetched as a range over a link,
// or are being fetched. Otherwise it returns nil.
func (dl *download) openFetchedRange(ctx context.Context, off int64) io.ReadCloser {
	source, reason, ok := dl.ranges.sourceIfSkipping(off)
	if !ok {
		return nil
	}
	dl.register(ctx, off)
	body := &fetchedRangeBody{dl: dl, off: off, closed: make(chan struct{})}
	src := dl.trackSource(dl.countAsWholeLayer(body, source, reason), source)
	if source == upstreamID {
		dl.position.mu.Lock()
		defer dl.position.mu.Unlock()
		dl.position.source = "" // an upstream cannot be asked to unthrottle
	}
	return src
}

// fetchedRangeBody supplies a download from its fetched ranges, up to the first gap.
type fetchedRangeBody struct {
	dl       *download
	off      int64
	closed   chan struct{}
	isClosed atomic.Bool
}

// linkState implements sourceBody. The body is always held, because each fetch has its own timeout.
func (*fetchedRangeBody) linkState() (crosses, held bool) { return true, true }

// Read implements io.Reader.
func (f *fetchedRangeBody) Read(p []byte) (int, error) {
	ranges := &f.dl.ranges
	for len(p) > 0 {
		ranges.freeBefore(f.off)
		n, grown := ranges.readAt(p, f.off)
		if n > 0 {
			for _, node := range ranges.sendersAt(f.off) {
				f.dl.contributors[node] = true
			}
			f.off += int64(n)
			return n, nil
		}
		if grown == nil {
			return 0, io.EOF
		}
		select {
		case <-grown:
		case <-f.closed:
			return 0, fs.ErrClosed
		}
	}
	return 0, nil
}

// Close implements io.Closer. It unblocks a pending Read.
func (f *fetchedRangeBody) Close() error {
	if !f.isClosed.Swap(true) {
		close(f.closed)
	}
	return nil
}

// verifyRanges waits until the whole blob is stored and verified, compares the fetched ranges with it, and
// marks the nodes that sent wrong bytes as suspects. If the download itself used wrong bytes from a range,
// the blob fails its digest check instead.
func (dl *download) verifyRanges(ctx context.Context) {
	b := dl.b
	err := b.local.ObtainFrom(ctx, dl.digest, b.newDownload(dl.digest, true))
	fetched := dl.ranges.close()
	if err != nil {
		return // the download has reported its own error
	}
	f, _, err := b.local.Open(ctx, dl.digest)
	if err != nil {
		return
	}
	defer f.Close()
	for _, p := range fetched {
		sum := sha256.New()
		_, err := f.Seek(p.off, io.SeekStart)
		if err == nil {
			_, err = io.CopyN(sum, f, p.stored-p.off)
		}
		if err == nil && !slices.Equal(sum.Sum(nil), p.sum.Sum(nil)) {
			for _, node := range p.senders {
				b.markSuspect(node, dl.digest, "it sent wrong bytes of a part")
			}
		}
	}
}
