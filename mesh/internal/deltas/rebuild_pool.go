package deltas

import (
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
	// maxFormat2LinkRate is the speed, in bytes per second, of the fastest link for deltaFormat2. That format
	// takes one to two seconds per MiB of jars or programs, and this link takes two for the layer.
	maxFormat2LinkRate = 512 << 10
	// format2Slowdown is about how many times as long a rebuild takes in deltaFormat2 as in the other formats.
	format2Slowdown = 2
)

// BlobKind groups blobs by how fast they are rebuilt. Compressing takes most of that time.
type BlobKind int

const (
	CompressedBlob BlobKind = iota
	RawBlob                 // such as a model or an uncompressed tar
	blobKinds
)

func kindOfRecipe(recipe recode.Recipe) BlobKind {
	if recipe.Family == recode.Plain {
		return RawBlob
	}
	return CompressedBlob
}

// rebuildSpeed is the speed of a rebuild, or what it would have been in deltaFormat2Fast.
type rebuildSpeed struct {
	bytesPerSecond int64
	measuredAt     time.Time
}

// rebuildPool holds the memory of finished rebuilds, and tracks how fast this node
// rebuilds.
type rebuildPool struct {
	readers sync.Pool // reuses *delta.Reader values, which are large

	mu                 sync.Mutex
	speeds             [blobKinds]rebuildSpeed // of the last rebuild of each kind
	format2AbandonedAt time.Time               // when a delta of deltaFormat2 was last slower than its link
}

func newRebuildPool() rebuildPool {
	return rebuildPool{readers: sync.Pool{New: func() any { return new(delta.Reader) }}}
}

// breakEvenLinkRate returns the link speed, in bytes per second, below which a delta is faster than
// a whole blob of the given kind.
func (r *rebuildPool) breakEvenLinkRate(kind BlobKind) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	most := int64(link.FastRate)
	last := r.speeds[kind]
	if kind == RawBlob {
		most = link.FastRateForRaw
	}
	if last.bytesPerSecond == 0 || time.Since(last.measuredAt) >= link.SpeedTTL {
		return most
	}
	return min(most, last.bytesPerSecond/2)
}

// recordSpeed records that rebuilding n bytes took d, not counting waits for the link.
func (r *rebuildPool) recordSpeed(kind BlobKind, format deltaFormat, n int64, d time.Duration) {
	if n < minPieceSize {
		return // too few bytes to measure
	}
	if format.opensAllArchives() {
		d /= format2Slowdown
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.speeds[kind] = rebuildSpeed{int64(float64(n) / max(d, time.Millisecond).Seconds()), time.Now()}
}

// recordTooSlow records that a delta was abandoned because the link would have been faster. For link.SpeedTTL,
// it replaces deltaFormat2 by deltaFormat2Fast, or else lowers the break-even rate to link.FastRateWhenBusy.
func (r *rebuildPool) recordTooSlow(kind BlobKind, format deltaFormat, linkRate int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case format.opensAllArchives():
		r.format2AbandonedAt = time.Now()
	case linkRate >= link.FastRateWhenBusy: // on a slower link, deltas are worthwhile even if some are abandoned
		r.speeds[kind] = rebuildSpeed{2 * link.FastRateWhenBusy, time.Now()}
	}
}

// needsFastFormat reports whether deltaFormat2 would take too long for a link of linkRate bytes per second.
// linkRate is 0 if the delta has no time budget.
func (r *rebuildPool) needsFastFormat(linkRate int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return linkRate > maxFormat2LinkRate || (linkRate > 0 && time.Since(r.format2AbandonedAt) < link.SpeedTTL)
}
