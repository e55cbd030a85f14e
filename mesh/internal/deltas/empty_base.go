package deltas

import (
	"bytes"
	"context"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/stablegzip"
	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// emptyBaseContent is the content of oci.EmptyDeltaBase. The records of a delta cannot name a part without bytes.
const emptyBaseContent = "the empty base of flotilla"

// emptyBaseFeature is among the formats of a receiver of delta files that knows oci.EmptyDeltaBase.
const emptyBaseFeature = "flotilla-delta-empty-base"

const (
	// A sender judges by compressionSamples parts of a blob, each of compressionSampleSize bytes, whether to compress it.
	compressionSamples    = 16
	compressionSampleSize = 16 << 10
	// maxCompressedShare is the size, relative to the blob's, above which compression is not worth its time.
	maxCompressedShare = 0.95
	// maxCompressedSize keeps one compressed blob from displacing all cached deltas.
	maxCompressedSize = maxDeltaCacheBytes / 2
)

// OfferEmptyBase returns bases with the empty base at the end, unless they have it or leave no room.
func OfferEmptyBase(bases []digest.Digest) []digest.Digest {
	if len(bases) >= MaxBases || slices.Contains(bases, oci.EmptyDeltaBase) {
		return bases
	}
	return append(bases, oci.EmptyDeltaBase)
}

func (b Base) isEmpty() bool { return b.Digest == oci.EmptyDeltaBase }

// emptyJoinedBase returns the base of a delta that only compresses its blob.
func emptyJoinedBase() joinedBase {
	whole := []delta.Range{{End: int64(len(emptyBaseContent))}}
	return joinedBase{parts: []basePart{{Base{Digest: oci.EmptyDeltaBase}, whole}}}
}

// dropUselessEmptyBase returns q without the empty base, unless its blob is worth compressing. This node must have the blob.
func (s *Service) dropUselessEmptyBase(ctx context.Context, q Request, size int64) Request {
	i := slices.Index(q.bases, oci.EmptyDeltaBase)
	if i >= 0 && !s.isWorthCompressing(ctx, q, size) {
		q.bases = slices.Delete(slices.Clone(q.bases), i, i+1)
	}
	return q
}

// isUncompressed reports whether the blob d is neither gzip nor zstd. It stores no copy on this node.
func (s *Service) isUncompressed(ctx context.Context, d digest.Digest) bool {
	blob, err := s.transport.OpenAnywhere(ctx, d, oci.Read{IsPassive: true})
	if err != nil {
		return false
	}
	defer blob.Close()
	return readBlobKind(blob) == RawBlob
}

// isWorthCompressing reports whether the blob of q is uncompressed, and samples of it shrink. Without this test, an
// encrypted model would be encoded for minutes, and then cross whole.
func (s *Service) isWorthCompressing(ctx context.Context, q Request, size int64) bool {
	file, _, err := s.local.Open(ctx, q.digest)
	if err != nil {
		return false
	}
	defer file.Close()
	if readBlobKind(file) != RawBlob {
		return false
	}
	var compressed bytes.Buffer
	compressor := stablegzip.NewWriter(&compressed) // the fast levels of Go 1.27 leave text without repeats as it is
	var sampled int64
	for off := int64(0); off < size; off += max(compressionSampleSize, size/compressionSamples+1) {
		n, err := io.Copy(compressor, io.NewSectionReader(seekingReaderAt{file}, off, compressionSampleSize))
		if err != nil {
			return false
		}
		sampled += n
	}
	_ = compressor.Close() // it writes to memory
	share := float64(compressed.Len()) / float64(sampled)
	return share <= maxCompressedShare && share*float64(size) <= maxCompressedSize
}
