package mesh

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"sync"

	"github.com/opencontainers/go-digest"
)

const (
	// minRangeGap is how far ahead of the download a read must be before its range is fetched
	// separately. Bytes that are closer arrive soon anyway.
	minRangeGap = 1 << 20
	// rangeFetchSize is how many bytes are fetched at once for a large read.
	rangeFetchSize = 128 << 10
	// rangeBudgetDivisor limits the bytes that are transferred twice, as ranges and with the whole
	// blob, to this fraction of the blob. The budget is at least minRangeGap.
	rangeBudgetDivisor = 8
	// maxFetchedRanges limits the ranges that one download remembers for verification.
	maxFetchedRanges = 256
)

// growingCopy is a local copy that can be read while it is being downloaded.
type growingCopy interface {
	io.ReadSeekCloser
	// Lacks returns how many bytes must still arrive before a Read can return.
	Lacks() int64
}

// rangeReader reads a growing copy, but fetches small ranges far ahead of the download directly from
// a node that has them. It serves clients that extract single files from a layer, which read its end
// first.
//
// A range has no digest of its own. Mutual TLS proves that a member sent it, and members store only
// verified blobs. Once the whole blob is here and verified, each range is compared with it, and a
// node that sent different bytes becomes a suspect (see suspectList). Clients that read ranges
// verify them with the digests in the layer's own table of contents.
type rangeReader struct {
	growingCopy
	b        *Blobs
	ctx      context.Context // context of the client's request
	digest   digest.Digest
	size     int64
	off      int64
	buffered []byte // separately fetched bytes, starting at off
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
func (r *rangeReader) Read(p []byte) (int, error) {
	if len(r.buffered) == 0 && len(p) > 0 && r.off < r.size && r.Lacks() > minRangeGap {
		r.buffered = r.b.fetchRange(r.ctx, r.digest, r.off, min(r.off+rangeSizeFor(len(p)), r.size), r.size)
	}
	if len(r.buffered) == 0 {
		n, err := r.growingCopy.Read(p)
		r.off += int64(n)
		return n, err
	}
	n := copy(p, r.buffered)
	r.buffered = r.buffered[n:]
	_, err := r.growingCopy.Seek(int64(n), io.SeekCurrent)
	r.off += int64(n)
	return n, err
}

// rangeSizeFor returns how many bytes to fetch for a Read of n bytes. A Read smaller than io.Copy's
// buffer is taken to be the last part of what the client wants.
func rangeSizeFor(n int) int64 {
	if n < 32<<10 {
		return int64(n)
	}
	return rangeFetchSize
}

// Seek implements io.Seeker.
func (r *rangeReader) Seek(offset int64, whence int) (int64, error) {
	off, err := r.growingCopy.Seek(offset, whence)
	if err == nil {
		r.off, r.buffered = off, nil
	}
	return off, err
}

// fetchedRanges records the ranges that were fetched ahead of a download.
type fetchedRanges struct {
	mu    sync.Mutex
	bytes int64
	list  []fetchedRange
}

// fetchedRange identifies a range that a node sent, with its checksum.
type fetchedRange struct {
	node     string
	off, end int64
	sum      [sha256.Size]byte
}

// reserve takes n bytes from the range budget of a blob of the given size. It returns false if the
// budget is used up.
func (p *fetchedRanges) reserve(n, size int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes+n > max(minRangeGap, size/rangeBudgetDivisor) || len(p.list) >= maxFetchedRanges {
		return false
	}
	p.bytes += n
	return true
}

// add records a range for later verification, and reports whether it is the first.
func (p *fetchedRanges) add(r fetchedRange) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.list = append(p.list, r)
	return len(p.list) == 1
}

// fetchRange fetches the bytes of d from off up to end from another node. It returns nil if the
// caller should wait for the download instead.
func (b *Blobs) fetchRange(ctx context.Context, d digest.Digest, off, end, size int64) []byte {
	dl := b.chains.lookup(d)
	if dl == nil || !dl.ranges.reserve(end-off, size) {
		return nil
	}
	for _, node := range dl.likelyHolders() {
		bytes, err := b.fetchRangeFrom(ctx, blobRequest{node: node, digest: d, off: off, end: end, cause: CausePull}, size)
		if err != nil {
			b.log.Debug("a node does not send a part of a blob", "node", node, "digest", d, "offset", off, "error", err)
			continue
		}
		if dl.ranges.add(fetchedRange{node: node, off: off, end: end, sum: sha256.Sum256(bytes)}) {
			b.tasks.start(ctx, dl.verifyRanges)
		}
		return bytes
	}
	return nil
}

// likelyHolders returns a few nodes that probably have the whole blob, starting with the current
// source.
func (dl *download) likelyHolders() (nodes []string) {
	const limit = 4
	dl.position.mu.Lock()
	source := dl.position.source
	dl.position.mu.Unlock()
	suspects := dl.b.suspects.forBlob(dl.digest)
	if source != "" && suspects[source].IsZero() {
		nodes = append(nodes, source)
	}
	for _, s := range dl.b.members.Ring().Sources(dl.digest, dl.b.id, dl.b.zone) {
		if len(nodes) < limit && s.ID != source && !s.Down && !dl.b.isUnresponsive(s.ID) && suspects[s.ID].IsZero() {
			nodes = append(nodes, s.ID)
		}
	}
	return nodes
}

// fetchRangeFrom fetches one range from q.node, which must send it within Patience.Stall.
func (b *Blobs) fetchRangeFrom(ctx context.Context, q blobRequest, size int64) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, b.timeouts.Stall, errNoAnswer)
	defer cancel()
	body, whole, err := b.requestBlob(ctx, http.MethodGet, q)
	if err != nil {
		return nil, err
	}
	body = b.limitResponseBody(ctx, body, q.node, q.end-q.off, func() Cause { return CausePull }, func() {})
	defer body.Close()
	if whole != size {
		return nil, fmt.Errorf("it has %d bytes there and %d elsewhere", whole, size)
	}
	bytes := make([]byte, q.end-q.off)
	if _, err := io.ReadFull(body, bytes); err != nil {
		return nil, err
	}
	return bytes, nil
}

// verifyRanges waits for the verified blob, compares the fetched ranges with it, and marks nodes
// that sent wrong bytes as suspects.
func (dl *download) verifyRanges(ctx context.Context) {
	b := dl.b
	if err := b.local.ObtainFrom(ctx, dl.digest, b.newDownload(dl.digest, true)); err != nil {
		return // the download has reported its own error
	}
	f, _, err := b.local.Open(ctx, dl.digest)
	if err != nil {
		return
	}
	defer f.Close()
	dl.ranges.mu.Lock()
	defer dl.ranges.mu.Unlock()
	for _, p := range dl.ranges.list {
		sum := sha256.New()
		_, err := f.Seek(p.off, io.SeekStart)
		if err == nil {
			_, err = io.CopyN(sum, f, p.end-p.off)
		}
		if err == nil && [sha256.Size]byte(sum.Sum(nil)) != p.sum {
			b.markSuspect(p.node, dl.digest, "it sent wrong bytes of a part")
		}
	}
}
