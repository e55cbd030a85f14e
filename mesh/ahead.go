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
	// minRangeGap is how much of a blob must be to come before a part of it is fetched
	// by itself: less is here soon.
	minRangeGap = 1 << 20
	// rangeFetchSize is how much is fetched so at once, where the reader wants as much.
	rangeFetchSize = 128 << 10
	// rangeBudgetDivisor is which share of a blob may come twice, as parts and with the whole;
	// of small ones aheadGap may.
	rangeBudgetDivisor = 8
	// maxFetchedRanges bounds the parts of one download that are checked later.
	maxFetchedRanges = 256
)

// growingCopy is a copy that is followed while it grows.
type growingCopy interface {
	io.ReadSeekCloser
	// Lacks returns how many bytes are to come until one can be read.
	Lacks() int64
}

// rangeReader reads a growing copy, and fetches small parts that are far from being
// here from a node that has them: clients which take single files out of a layer
// read its end first.
//
// A part has no digest of its own. Mutual TLS proves that a member sent it, and
// members keep only what they verified; once the whole blob is here and verified,
// the part is held against it, and a node that sent other bytes is asked last for
// the blob from then on (distrust.go). Clients that read parts verify them by the
// digests in the layer's own table of contents.
type rangeReader struct {
	growingCopy
	b        *Blobs
	ctx      context.Context // of the reader
	digest   digest.Digest
	size     int64
	off      int64
	buffered []byte // the bytes from off on, fetched by themselves
}

// withRangeFetching returns f so that its reader need not wait for all that comes before.
func (b *Blobs) withRangeFetching(ctx context.Context, d digest.Digest, f io.ReadSeekCloser, size int64) io.ReadSeekCloser {
	if g, ok := f.(growingCopy); ok && size > minRangeGap {
		return &rangeReader{growingCopy: g, b: b, ctx: ctx, digest: d, size: size}
	}
	return f
}

// Read implements io.Reader.
func (a *rangeReader) Read(p []byte) (int, error) {
	if len(a.buffered) == 0 && len(p) > 0 && a.off < a.size && a.Lacks() > minRangeGap {
		a.buffered = a.b.fetchRange(a.ctx, a.digest, a.off, min(a.off+rangeSizeFor(len(p)), a.size), a.size)
	}
	if len(a.buffered) == 0 {
		n, err := a.growingCopy.Read(p)
		a.off += int64(n)
		return n, err
	}
	n := copy(p, a.buffered)
	a.buffered = a.buffered[n:]
	_, err := a.growingCopy.Seek(int64(n), io.SeekCurrent)
	a.off += int64(n)
	return n, err
}

// rangeSizeFor returns how much to fetch for a Read of n bytes. One that is shorter
// than a buffer for copying is the rest of what its reader wants.
func rangeSizeFor(n int) int64 {
	if n < 32<<10 {
		return int64(n)
	}
	return rangeFetchSize
}

// Seek implements io.Seeker.
func (a *rangeReader) Seek(offset int64, whence int) (int64, error) {
	off, err := a.growingCopy.Seek(offset, whence)
	if err == nil {
		a.off, a.buffered = off, nil
	}
	return off, err
}

// fetchedRanges is what was fetched of a blob ahead of its download.
type fetchedRanges struct {
	mu    sync.Mutex
	bytes int64
	list  []fetchedRange
}

// fetchedRange is some bytes that a node sent.
type fetchedRange struct {
	node     string
	off, end int64
	sum      [sha256.Size]byte
}

// reserve counts n bytes more, of a blob of this size, if they may come twice.
func (p *fetchedRanges) reserve(n, size int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes+n > max(minRangeGap, size/rangeBudgetDivisor) || len(p.list) >= maxFetchedRanges {
		return false
	}
	p.bytes += n
	return true
}

// add notes a part to be checked, and reports whether it is the first one.
func (p *fetchedRanges) add(r fetchedRange) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.list = append(p.list, r)
	return len(p.list) == 1
}

// fetchRange returns the bytes of d from off to end, or nil where they are better
// waited for.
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

// likelyHolders returns some nodes that probably have the whole blob: first the one that
// sends it now.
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

// fetchRangeFrom asks one node for a part, which it has to send in time.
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

// verifyRanges holds the parts against the blob once that is here and verified.
func (dl *download) verifyRanges(ctx context.Context) {
	b := dl.b
	if err := b.local.ObtainFrom(ctx, dl.digest, b.newDownload(dl.digest, true)); err != nil {
		return // the download said why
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
