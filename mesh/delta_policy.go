package mesh

import (
	"bytes"
	"cmp"
	"context"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// A download minimises either bytes or time. It minimises bytes on every link if they are metered, and on
// every link but a LAN while it runs in the background. Otherwise it takes a delta only where that is faster.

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

// refreshLinkAssumptions asks the upstreams whether this download is metered, so that every byte counts, and
// how large its blob is.
func (dl *download) refreshLinkAssumptions() {
	preferrer, ok := dl.b.upstreams.(deltaPreferrer)
	dl.isMetered = ok && preferrer.PrefersDeltas(dl.digest)
	if sizer, ok := dl.b.upstreams.(fetchSizer); ok {
		dl.delta.expectedSize = cmp.Or(dl.delta.expectedSize, sizer.ExpectedSize(dl.digest))
	}
}

// countsEveryByte reports whether the download wants the smallest delta on any link, whoever waits.
func (dl *download) countsEveryByte() bool { return dl.b.alwaysDeltas || dl.isMetered }

// hasTimeToSpare reports whether nothing waits for the download. An owner's repair has no time to spare,
// because the blob lacks a durable copy until it ends, and a drain may wait for it.
func (dl *download) hasTimeToSpare() bool {
	if dl.isImport {
		fetcher, ok := dl.b.upstreams.(slowLinkAssumer)
		return ok && fetcher.AssumesSlowLink(dl.digest)
	}
	return dl.currentCause().priority() > 0 && !containsNode(dl.b.members.Ring().Owners(dl.digest), dl.b.id)
}

// waitsForDelta reports whether the download waits for its delta for as long as the sender makes
// progress, even if the whole blob would arrive sooner. It does if it minimises bytes, or if a part of
// the delta has already crossed the link.
func (dl *download) waitsForDelta() bool {
	return dl.countsEveryByte() || dl.hasTimeToSpare() || dl.delta.partial.length() > 0
}

// classifyLink returns the class of the link to zone for this download, and the speed with which a delta must
// keep up. That is 0 if it is unknown, or if the download minimises bytes.
func (dl *download) classifyLink(zone string) (linkClass, int64) {
	switch {
	case dl.countsEveryByte():
		return slowLink, 0
	case !dl.hasTimeToSpare():
		return dl.b.classifyLink(zone, dl.b.rebuilds.breakEvenLinkRate(dl.delta.kind))
	}
	link, _ := dl.b.classifyLink(zone, lanRate)
	if link == fastLink || (link == unknownLink && dl.b.linkLimits.forZone(zone).speed.floor.lookup(resampleInterval) >= lanRate) {
		return fastLink, 0
	}
	return slowLink, 0
}

// dependsOnBlobKind reports whether the link to zone may be too fast for the delta of a compressed blob, and
// yet slow enough for that of a raw one.
func (dl *download) dependsOnBlobKind(zone string) bool {
	if dl.countsEveryByte() || dl.hasTimeToSpare() {
		return false
	}
	compressed, _ := dl.b.classifyLink(zone, dl.b.rebuilds.breakEvenLinkRate(compressedBlob))
	raw, _ := dl.b.classifyLink(zone, dl.b.rebuilds.breakEvenLinkRate(rawBlob))
	return compressed != slowLink && raw != fastLink
}

// detectBlobKind returns the kind of a stored blob by its first bytes, since media types are unreliable. An
// unreadable blob counts as compressed.
func (b *Blobs) detectBlobKind(ctx context.Context, blob deltaBase) blobKind {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	const magicSize = 4
	f, err := b.openBasePrefix(ctx, blob, magicSize)
	if err != nil {
		return compressedBlob
	}
	defer f.Close()
	var magic [magicSize]byte
	if _, err := io.ReadFull(f, magic[:]); err != nil {
		return compressedBlob
	}
	recipe, err := recode.RecogniseExpanded(bytes.NewReader(magic[:]), magicSize, recode.ExpandNone)
	if err != nil {
		return compressedBlob
	}
	return kindOfRecipe(recipe)
}
