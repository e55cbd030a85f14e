package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const (
	// minSimilarityLead is by how many percentage points a base must be more similar to the blob to
	// win over one that the metadata ranks higher. Only the beginnings of the uncompressed layers
	// are compared.
	minSimilarityLead = 10

	// A sender reads useless candidates for at most searchWorkFactor times the target's work, plus
	// minSearchWork, which lets a small layer find its files in a large one. See searchAllowance.
	searchWorkFactor = 8
	minSearchWork    = 512 << 20
)

// searchAllowance returns how much work, as delta.Work counts it, may be spent on candidates that turn
// out to be useless. It shrinks with the share of the target that is still missing, because so does
// the possible gain.
func searchAllowance(targetWork int64, missing float64) int64 {
	return int64(missing * (searchWorkFactor*float64(targetWork) + missing*minSearchWork))
}

// selectBases returns the parts of candidates that form the base of a delta for blob, which has the
// given size. It compares whole layers, so it runs in the background like the encoding. The result
// does not depend on timing: every node that holds the candidates makes the same choice.
func (b *Blobs) selectBases(ctx context.Context, blob io.Reader, size int64, format deltaFormat, candidates []deltaBase) (joinedBase, error) {
	if format == deltaFormat1 {
		return joinedBase{parts: []basePart{{deltaBase: candidates[0]}}}, nil
	}
	sample, buf := delta.NewSample(), make([]byte, 64<<10)
	target := &expansionLimit{sample, maxExpansionRatio * size}
	if err := copyUncompressed(ctx, target, blob, format, b.scratch, buf); err != nil {
		return joinedBase{}, err
	}
	targetWork, wasted := maxExpansionRatio*size-target.remaining, int64(0)
	var openErr error
	for i, from := range candidates {
		missing := sample.Missing()
		allowance := searchAllowance(targetWork, missing) - wasted
		if allowance <= 0 || ctx.Err() != nil {
			break
		}
		if i < len(candidates)-1 {
			allowance /= 2 // one huge layer must not use up the share of the others
		}
		probe := &expansionLimit{sample.NewProbe(), allowance}
		f, err := b.openBase(ctx, from)
		if err != nil {
			openErr = err
			continue
		}
		// After an error, what was read counts. A damaged base is reported if it is used.
		if err := copyUncompressed(ctx, probe, meterProgress(ctx, f), format, b.scratch, buf); recode.IsUnreadable(err) {
			openErr = noDeltaError{deltaUnreadableBase, err}
		} else if errors.Is(err, oci.ErrDiskFull) {
			openErr = err
		}
		_ = f.Close()
		if sample.Missing() > missing*0.9 {
			wasted += allowance - probe.remaining
		}
	}
	if err := context.Cause(ctx); err != nil {
		return joinedBase{}, err
	}
	selection := sample.Select(maxExpansionRatio * size)
	if len(selection.Excerpts) == 0 && openErr != nil && !errors.Is(openErr, oci.ErrBlobUnknown) {
		return joinedBase{}, fmt.Errorf("open base: %w", openErr) // not deltaNoBase, which is cached
	}
	if len(selection.Excerpts) == 0 {
		return joinedBase{}, noDeltaError{deltaNoBase, errors.New("no offered layer resembles this one")}
	}
	base := joinedBase{zeros: selection.Zeros}
	for _, e := range selection.Excerpts {
		base.parts = append(base.parts, basePart{candidates[e.Probe], e.Ranges})
	}
	return base, nil
}

// copyUncompressed writes the uncompressed stream of a layer to w, until ctx ends.
func copyUncompressed(ctx context.Context, w io.Writer, layer io.Reader, format deltaFormat, scratch NewScratch, buf []byte) error {
	uncompressed, err := format.uncompress(ctx, layer, scratch)
	if err != nil {
		return err
	}
	defer uncompressed.Close()
	for err == nil {
		var n int
		n, err = uncompressed.Read(buf)
		if _, writeErr := w.Write(buf[:n]); writeErr != nil || ctx.Err() != nil {
			return errors.Join(writeErr, context.Cause(ctx))
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// mostSimilarBase returns the base whose beginning best matches that of d, for deltaFormat1. d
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
