package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// maxBases limits the delta bases in one request.
	maxBases = 16
	// maxRelatives is how many earlier versions the second, wider search considers, for a zone that
	// is many versions behind.
	maxRelatives = 256
	// minSimilarityLead is by how many percentage points a base must be more similar to the blob to
	// win over one that the metadata ranks higher. Only the beginnings of the uncompressed layers
	// are compared.
	minSimilarityLead = 10
)

// Relatives finds layers that are probably earlier versions of another layer.
type Relatives interface {
	// Relatives returns up to n probable earlier versions of d, most likely first. repo is the
	// repository to which d is being pushed, or "" if the metadata already references d.
	Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error)
}

// deltaBase is a layer that a delta can start from, with a node of this zone that holds it.
type deltaBase struct {
	digest digest.Digest
	node   string
}

// findBasesInZone returns probable earlier versions of d that this zone holds.
func (b *Blobs) findBasesInZone(ctx context.Context, d digest.Digest, repo string) []deltaBase {
	for _, n := range []int{maxBases, maxRelatives} {
		related, err := b.relatives.Relatives(d, repo, n)
		if err != nil {
			b.log.Debug("no earlier versions of a layer", "digest", d, "error", err)
		}
		if found := b.locateInZone(ctx, related); len(found) > 0 {
			return found[:min(len(found), maxBases)]
		}
	}
	return nil
}

// mostSimilarBase returns the base whose uncompressed content best matches that of d. The blob d
// must be stored locally. The order of bases, which comes from image metadata, is unreliable during
// a push or after layers were reordered. When ctx ends, it returns the best base so far.
func (b *Blobs) mostSimilarBase(ctx context.Context, d digest.Digest, bases []deltaBase) deltaBase {
	best := bases[0]
	if len(bases) == 1 {
		return best
	}
	own, bestShare := b.similaritySketch(ctx, deltaBase{d, b.id}), -minSimilarityLead
	for _, from := range bases {
		if bestShare+minSimilarityLead > 100 || ctx.Err() != nil {
			break
		}
		if share := own.Share(b.similaritySketch(ctx, from)); share >= bestShare+minSimilarityLead {
			best, bestShare = from, share
		}
	}
	return best
}

// similaritySketch returns a sketch of a layer's uncompressed content, covering as much as could be
// read.
func (b *Blobs) similaritySketch(ctx context.Context, layer deltaBase) delta.Sketch {
	f, err := b.openBase(ctx, layer)
	if err != nil {
		return nil
	}
	defer f.Close()
	uncompressed, err := recode.Text(f)
	if err != nil {
		return nil
	}
	defer uncompressed.Close()
	s, _ := delta.NewSketch(uncompressed) // decompressAndVerifyBase reports a damaged base later
	return s
}

// locateInZone returns those of ds that this node or a live node of its zone holds durably, in the
// same order. If all are stored here, it asks no other node.
func (b *Blobs) locateInZone(ctx context.Context, ds []digest.Digest) []deltaBase {
	holder := make([]string, len(ds))
	for i, d := range ds {
		if b.local.Has(d) {
			holder[i] = b.id
		}
	}
	if slices.Contains(holder, "") {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		var zone []ring.Node
		for _, n := range b.members.Ring().Nodes() {
			if n.Zone == b.zone && n.ID != b.id && !b.isUnresponsive(n.ID) {
				zone = append(zone, n)
			}
		}
		var mu sync.Mutex
		b.forEachLiveNode(zone, func(_ int, node string) {
			held, err := b.requestHoldings(ctx, node, ds, "")
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for i := range ds {
				if held[i] && holder[i] == "" {
					holder[i] = node
				}
			}
		})
	}
	var all []deltaBase
	for i, d := range ds {
		if holder[i] != "" {
			all = append(all, deltaBase{d, holder[i]})
		}
	}
	return all
}

// openBase opens a durable copy of a base. It never follows a growing copy, so a download that needs
// a base cannot wait for another download.
func (b *Blobs) openBase(ctx context.Context, from deltaBase) (io.ReadCloser, error) {
	if from.node == b.id {
		f, _, err := b.local.Open(ctx, from.digest)
		return f, err
	}
	ctx, cancel := context.WithCancel(ctx)
	body, _, err := b.requestBlob(ctx, http.MethodGet, blobRequest{node: from.node, digest: from.digest, durableOnly: true})
	if err != nil {
		cancel()
		return nil, err
	}
	return idleTimeoutReader{body, b.timeouts.Stall, cancel}, nil
}

// maxExpansionRatio limits the uncompressed size of a delta's target layer, and of its base, to this
// multiple of the target's compressed size.
const maxExpansionRatio = 20

// decompressBases writes the base of a delta to a temporary file. size is that of the target blob.
func (b *Blobs) decompressBases(ctx context.Context, from []deltaBase, _ deltaFormat, size int64) (Scratch, error) {
	return b.decompressAndVerifyBase(ctx, from[0], maxExpansionRatio*size)
}

// decompressAndVerifyBase decompresses a base into a temporary file of at most maxSize bytes. If the
// base does not match its digest, it reports the damage and fails.
func (b *Blobs) decompressAndVerifyBase(ctx context.Context, from deltaBase, maxSize int64) (Scratch, error) {
	f, err := b.openBase(ctx, from)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return nil, noDeltaError{deltaNoBase, err} // the base was deleted since it was located
	}
	if err != nil {
		return nil, fmt.Errorf("open base: %w", err)
	}
	stopClosing := context.AfterFunc(ctx, func() { _ = f.Close() })
	defer func() {
		if stopClosing() {
			_ = f.Close()
		}
	}()
	sum := from.digest.Algorithm().Hash()
	raw := io.TeeReader(meterProgress(ctx, f), sum)
	file, err := b.decompressToScratch(ctx, raw, maxSize)
	switch {
	case errors.Is(err, oci.ErrSizeInvalid):
		return nil, noDeltaError{deltaNotWorthIt, err}
	case errors.Is(err, oci.ErrDiskFull) || err != nil && ctx.Err() != nil:
		return nil, err
	}
	_, drainErr := io.Copy(io.Discard, raw)
	digestMatches := digest.NewDigest(from.digest.Algorithm(), sum) == from.digest
	if err == nil && drainErr == nil && digestMatches {
		return file, nil
	}
	if file != nil {
		_ = file.Close()
	}
	if drainErr == nil && !digestMatches {
		b.reportDamagedBase(ctx, from)
		err = errors.New("the base is damaged")
	}
	return nil, errors.Join(err, drainErr)
}

func (b *Blobs) decompressToScratch(ctx context.Context, blob io.Reader, maxSize int64) (Scratch, error) {
	uncompressed, err := recode.Text(blob)
	if err != nil {
		return nil, err
	}
	defer uncompressed.Close()
	return b.scratch(ctx, uncompressed, maxSize)
}

// reportDamagedBase has the disk verify a damaged local base. For a base on another node, it marks
// that node as a suspect.
func (b *Blobs) reportDamagedBase(ctx context.Context, from deltaBase) {
	if from.node != b.id {
		b.markSuspect(from.node, from.digest, "it sent wrong bytes")
		return
	}
	if disk, ok := b.local.(blobVerifier); ok {
		b.tasks.start(ctx, func(ctx context.Context) { _ = disk.Check(ctx, from.digest) }) // the disk logs and quarantines a damaged blob itself
	}
}

// blobVerifier is a Local that can verify a stored blob, and quarantines it if it is damaged.
type blobVerifier interface {
	Check(ctx context.Context, d digest.Digest) error
}
