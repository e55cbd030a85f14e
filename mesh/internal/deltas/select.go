package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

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

	// A sender reads useless candidates for at most searchWorkFactor times the target's cost, plus
	// minSearchWork, which lets a small layer find its files in a large one. See searchAllowance.
	searchWorkFactor = 8
	minSearchWork    = 512 << 20
)

// searchAllowance returns how much may be spent on candidates that turn out to be useless, in either
// unit of searchCost. It shrinks with the share of the target that is still missing, because so does
// the possible gain.
func searchAllowance(targetCost int64, missing float64) int64 {
	return int64(missing * (searchWorkFactor*float64(targetCost) + missing*minSearchWork))
}

// searchCost is a writer that adds up the cost of reading a stream. The work alone is no bound for a
// search: a few MB of compressed zeros would keep all other deltas waiting while they expand to tens of GB.
type searchCost struct{ work, bytes int64 }

func (c *searchCost) Write(p []byte) (int, error) {
	c.work, c.bytes = c.work+delta.Work(p), c.bytes+int64(len(p))
	return len(p), nil
}

var errSearchLimit = errors.New("the search for a base has reached its limit")

// searchLimit is a writer that fails once its input has cost more than the allowance in either unit.
type searchLimit struct {
	w                io.Writer
	allowance, spent searchCost
}

func (l *searchLimit) Write(p []byte) (int, error) {
	_, _ = l.spent.Write(p) // it never fails
	if l.spent.work > l.allowance.work || l.spent.bytes > l.allowance.bytes {
		return 0, errSearchLimit
	}
	return l.w.Write(p)
}

// selectBases returns the parts of candidates that form the base of a delta for blob, which has the
// given size. It compares whole layers, so it runs in the background like the encoding. The result
// does not depend on timing: every node that holds the candidates makes the same choice.
func (s *Service) selectBases(ctx context.Context, blob io.Reader, size int64, format deltaFormat, candidates []Base) (joinedBase, error) {
	if format == deltaFormat1 {
		return joinedBase{parts: []basePart{{Base: candidates[0]}}}, nil
	}
	sample, cost, err := s.sampleTarget(ctx, blob, size, format)
	if err != nil {
		return joinedBase{}, err
	}
	baseErr := s.probeCandidates(ctx, sample, cost, format, candidates, 0)
	if err := context.Cause(ctx); err != nil {
		return joinedBase{}, err
	}
	selection := sample.Select(maxExpansionRatio * size)
	if len(selection.Excerpts) == 0 && baseErr != nil {
		return joinedBase{}, fmt.Errorf("read base: %w", baseErr) // not ResultNoBase, which is cached
	}
	if len(selection.Excerpts) == 0 && slices.ContainsFunc(candidates, Base.isEmpty) {
		return emptyJoinedBase(), nil
	}
	if len(selection.Excerpts) == 0 {
		return joinedBase{}, noDeltaError{ResultNoBase, errors.New("no offered layer resembles this one")}
	}
	base := joinedBase{zeros: selection.Zeros}
	for _, e := range selection.Excerpts {
		base.parts = append(base.parts, basePart{candidates[e.Probe], e.Ranges})
	}
	return base, nil
}

// sampleTarget samples the uncompressed stream of blob, as far as that can be read, and returns the cost.
func (s *Service) sampleTarget(
	ctx context.Context, blob io.Reader, size int64, format deltaFormat,
) (sample *delta.Sample, cost searchCost, err error) {
	sample = delta.NewSample()
	err = copyUncompressed(ctx, &expansionLimit{io.MultiWriter(sample, &cost), maxExpansionRatio * size}, blob, format,
		s.scratch, make([]byte, 64<<10))
	return sample, cost, err
}

// probeCandidates searches one candidate after another, until less than the share goal of sample is missing or the
// allowance for a target of that cost is used up. It returns the first error of probeBase.
func (s *Service) probeCandidates(
	ctx context.Context, sample *delta.Sample, target searchCost, format deltaFormat, candidates []Base, goal float64,
) (baseErr error) {
	var wasted searchCost
	buf := make([]byte, 64<<10)
	for i, from := range candidates {
		missing := sample.Missing()
		allowance := searchCost{searchAllowance(target.work, missing) - wasted.work, searchAllowance(target.bytes, missing) - wasted.bytes}
		if min(allowance.work, allowance.bytes) <= 0 || missing < goal || ctx.Err() != nil {
			break
		}
		if i < len(candidates)-1 { // one huge layer must not use up the share of the others
			allowance = searchCost{allowance.work / 2, allowance.bytes / 2}
		}
		probe := &searchLimit{w: sample.NewProbe(), allowance: allowance}
		baseErr = cmp.Or(baseErr, s.probeBase(ctx, probe, from, format, buf))
		if sample.Missing() > missing*0.9 {
			wasted = searchCost{wasted.work + probe.spent.work, wasted.bytes + probe.spent.bytes}
		}
	}
	return baseErr
}

// probeBase writes as much as it can of a candidate base's uncompressed stream to probe. It returns an error
// if a failure may have kept probe from finding a useful candidate. A missing layer is not an error. Neither
// is a damaged layer, which is reported later if it is selected.
func (s *Service) probeBase(ctx context.Context, probe io.Writer, from Base, format deltaFormat, buf []byte) error {
	f, err := s.openBase(ctx, from)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	layer := &stickyErrorReader{r: meterProgress(ctx, f)}
	switch err := copyUncompressed(ctx, probe, layer, format, s.scratch, buf); {
	case layer.err != nil && layer.err != io.EOF:
		return layer.err
	case recode.IsUnreadable(err):
		return noDeltaError{ResultUnreadableBase, err}
	case errors.Is(err, oci.ErrDiskFull):
		return err
	}
	return nil
}

// stickyErrorReader repeats the first error of r. A decompressor ignores an error while it looks for
// its magic bytes, and would then take a compressed layer for a plain one.
type stickyErrorReader struct {
	r   io.Reader
	err error
}

func (r *stickyErrorReader) Read(p []byte) (n int, _ error) {
	if r.err == nil {
		n, r.err = r.r.Read(p)
	}
	return n, r.err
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
func (s *Service) mostSimilarBase(ctx context.Context, d digest.Digest, bases []Base) Base {
	best := bases[0]
	if len(bases) == 1 {
		return best
	}
	own := s.similaritySketch(ctx, Base{d, s.self.ID})
	bestShare := -minSimilarityLead
	for _, from := range bases {
		if bestShare+minSimilarityLead > 100 || ctx.Err() != nil {
			break
		}
		if share := own.Share(s.similaritySketch(ctx, from)); share >= bestShare+minSimilarityLead {
			best, bestShare = from, share
		}
	}
	return best
}

// similaritySketch returns a sketch of a layer's uncompressed content, covering as much as could be
// read.
func (s *Service) similaritySketch(ctx context.Context, layer Base) delta.Sketch {
	f, err := s.openBase(ctx, layer)
	if err != nil {
		return nil
	}
	defer f.Close()
	uncompressed, err := recode.Text(f)
	if err != nil {
		return nil
	}
	defer uncompressed.Close()
	sketch, _ := delta.NewSketch(uncompressed) // decompressBases reports a damaged base later
	return sketch
}

// An upload is new if at least minNewShare of it is in none of the bases.
const minNewShare = 0.75

// IsUploadNew compares the first size bytes of upload with bases. It takes as much memory and CPU as the start of a delta,
// so it shares the slot of the encoder.
func (s *Service) IsUploadNew(ctx context.Context, upload io.ReaderAt, size int64, bases []Base) bool {
	select {
	case s.cache.encodeSlot <- struct{}{}:
		defer func() { <-s.cache.encodeSlot }()
	case <-ctx.Done():
		return false
	}
	// Decompression fails where the bytes end. The sample has what came before.
	sample, cost, _ := s.sampleTarget(ctx, io.NewSectionReader(upload, 0, size), size, deltaFormat2)
	err := s.probeCandidates(ctx, sample, cost, deltaFormat2, bases, minNewShare)
	return err == nil && ctx.Err() == nil && cost.bytes >= size/2 && sample.Missing() >= minNewShare
}
