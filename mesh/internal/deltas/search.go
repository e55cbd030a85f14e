package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// baseSearch compares a blob with candidate bases. It stores what it finds in each layer, so another offer costs only its
// unknown layers. The result depends neither on that nor on timing: every node that holds the candidates makes the same choice.
type baseSearch struct {
	*Service
	blob   digest.Digest // "" for an upload, of which nothing is stored
	size   int64
	format deltaFormat
	turn   *cores.Turn // without one, the search reads no layer, and fails with errNotStored instead

	target     layerSurvey
	sample     *delta.Sample
	allowances []searchCost // of each probe so far
}

// layerSurvey is what reading a layer, or its beginning, has shown.
type layerSurvey struct {
	Cost searchCost
	// Streams and TarSize are the results of recode.Survey. Only deltaFormat3 has them.
	Streams []recode.Stream
	TarSize int64

	repeated []delta.Range // of a selected base: see delta.Sample.ListRepeated
}

// targetFinding describes the blob of a search.
type targetFinding struct {
	Survey layerSurvey
	Sample delta.SampleState
}

// probeFinding describes one candidate base for that blob.
type probeFinding struct {
	Survey layerSurvey
	Probe  delta.ProbeState
}

// selectBases returns the parts of candidates that form the base of the delta. It works on a copy of b.
func (b baseSearch) selectBases(ctx context.Context, candidates []Base) (joinedBase, error) {
	if err := b.loadOrSampleTarget(ctx); err != nil {
		return joinedBase{}, err
	}
	baseErr := b.probeCandidates(ctx, candidates, 0)
	if errors.Is(baseErr, errNotStored) {
		return joinedBase{}, baseErr
	}
	if err := context.Cause(ctx); err != nil {
		return joinedBase{}, err
	}
	selection := b.sample.Select(maxExpansionRatio * b.size)
	switch {
	case len(selection.Excerpts) > 0:
	case baseErr != nil:
		return joinedBase{}, fmt.Errorf("read base: %w", baseErr) // not ResultNoBase, which is cached
	case slices.ContainsFunc(candidates, Base.isEmpty):
		return emptyJoinedBase(), nil
	default:
		return joinedBase{}, noDeltaError{ResultNoBase, errors.New("no offered layer resembles this one")}
	}
	base := joinedBase{zeros: selection.Zeros}
	for _, e := range selection.Excerpts {
		base.parts = append(base.parts, basePart{candidates[e.Probe], e.Ranges})
	}
	if b.format != deltaFormat3 {
		return base, nil
	}
	surveys, err := b.reloadSurveys(ctx, candidates, selection)
	if err != nil {
		return joinedBase{}, err
	}
	if narrowed, fits := openOnlyChanges(base, surveys, b.target, b.size); fits {
		return narrowed, nil
	}
	b.format = deltaFormat2 // its ranges may begin within an archive
	return b.selectBases(ctx, candidates)
}

// reloadSurveys returns the survey of each selected layer. Keeping those of all candidates would take too much memory.
func (b *baseSearch) reloadSurveys(ctx context.Context, candidates []Base, selection delta.Selection) (surveys []layerSurvey, _ error) {
	for _, e := range selection.Excerpts {
		survey, err := b.loadOrProbeBase(ctx, candidates[e.Probe], b.allowances[e.Probe])
		if err != nil {
			return nil, err
		}
		survey.repeated = b.sample.ListRepeated(e.Probe)
		surveys = append(surveys, survey)
	}
	return surveys, nil
}

// loadOrSampleTarget sets b.target and b.sample.
func (b *baseSearch) loadOrSampleTarget(ctx context.Context) error {
	key := newStoredKey("target", b.blob.String(), b.format.String())
	if found, isStored := loadFinding[targetFinding](b.Service, key); isStored {
		b.target = found.Survey
		b.sample = delta.RestoreSample(found.Sample)
		return nil
	}
	if b.turn == nil {
		return errNotStored
	}
	file, _, err := b.local.Open(ctx, b.blob)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := b.sampleTarget(ctx, meterProgress(ctx, file)); err != nil {
		return err
	}
	saveFinding(ctx, b.Service, key, targetFinding{b.target, b.sample.State()})
	return nil
}

// sampleTarget sets b.target and b.sample from blob, as far as that can be read.
func (b *baseSearch) sampleTarget(ctx context.Context, blob io.Reader) (err error) {
	b.sample = delta.NewSample()
	b.target, err = b.surveyLayer(ctx, &expansionLimit{b.sample, maxExpansionRatio * b.size}, blob)
	return err
}

// probeCandidates searches one candidate after another, until less than the share goal of the sample is missing or the
// allowance is used up. It returns errNotStored at once, and otherwise the first error of probeBase.
func (b *baseSearch) probeCandidates(ctx context.Context, candidates []Base, goal float64) (baseErr error) {
	var wasted searchCost
	b.allowances = nil
	for i, from := range candidates {
		missing := b.sample.Missing()
		allowance := searchCost{
			Work:  searchAllowance(b.target.Cost.Work, b.size, missing) - wasted.Work,
			Bytes: searchAllowance(b.target.Cost.Bytes, b.size, missing) - wasted.Bytes,
		}
		if min(allowance.Work, allowance.Bytes) <= 0 || missing < goal || ctx.Err() != nil {
			break
		}
		if i < len(candidates)-1 { // one huge layer must not use up the share of the others
			allowance = searchCost{allowance.Work / 2, allowance.Bytes / 2}
		}
		b.allowances = append(b.allowances, allowance)
		survey, err := b.loadOrProbeBase(ctx, from, allowance)
		if errors.Is(err, errNotStored) {
			return err
		}
		baseErr = cmp.Or(baseErr, err)
		if b.sample.Missing() > missing*0.9 {
			wasted = searchCost{wasted.Work + survey.Cost.Work, wasted.Bytes + survey.Cost.Bytes}
		}
	}
	return baseErr
}

// loadOrProbeBase adds a probe of from to b.sample.
func (b *baseSearch) loadOrProbeBase(ctx context.Context, from Base, allowance searchCost) (layerSurvey, error) {
	wholeKey := newStoredKey("probe", b.blob.String(), b.format.String(), from.Digest.String())
	prefixKey := newStoredKey("probe", b.blob.String(), b.format.String(), from.Digest.String(), fmt.Sprint(allowance))
	found, isStored := loadFinding[probeFinding](b.Service, wholeKey)
	if !isStored || found.Survey.Cost.exceeds(allowance) {
		found, isStored = loadFinding[probeFinding](b.Service, prefixKey)
	}
	if isStored {
		b.sample.RestoreProbe(found.Probe)
		return found.Survey, nil
	}
	if b.turn == nil {
		return layerSurvey{}, errNotStored
	}
	probe := b.sample.NewProbe()
	survey, isIntact, err := b.probeBase(ctx, &searchLimit{w: probe, allowance: allowance}, from)
	if isIntact && b.blob != "" {
		key := wholeKey
		if survey.Cost.exceeds(allowance) {
			key = prefixKey
		}
		saveFinding(ctx, b.Service, key, probeFinding{survey, probe.State()})
	}
	return survey, err
}

// probeBase writes as much as it can of a candidate base's uncompressed stream to probe. isIntact says that nothing but probe
// has cut that short. It returns an error if a failure may have kept probe from finding a useful candidate. A missing layer
// is not an error. Neither is a damaged layer, which is reported later if it is selected.
func (b *baseSearch) probeBase(ctx context.Context, probe io.Writer, from Base) (survey layerSurvey, isIntact bool, err error) {
	f, err := b.openBase(ctx, from)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return survey, false, nil
	}
	if err != nil {
		return survey, false, err
	}
	defer f.Close()
	layer := &stickyErrorReader{r: meterProgress(ctx, f)}
	survey, err = b.surveyLayer(ctx, probe, layer)
	switch {
	case layer.err != nil && layer.err != io.EOF:
		return survey, false, layer.err
	case recode.IsUnreadable(err):
		return survey, false, noDeltaError{ResultUnreadableBase, err}
	case errors.Is(err, oci.ErrDiskFull):
		return survey, false, err
	}
	return survey, err == nil || errors.Is(err, errSearchLimit), nil
}

// surveyLayer writes the content of a layer to w, in the form in which b.format compares layers, until ctx ends.
func (b *baseSearch) surveyLayer(ctx context.Context, w io.Writer, layer io.Reader) (survey layerSurvey, err error) {
	uncompressed, err := b.format.uncompress(ctx, layer, b.scratch)
	if err != nil {
		return survey, err
	}
	defer uncompressed.Close()
	ahead := b.turn.ReadAhead(uncompressed)
	defer ahead.Close()
	out := cancellableWriter{ctx, io.MultiWriter(&survey.Cost, w)}
	if b.format == deltaFormat3 {
		survey.Streams, survey.TarSize, err = recode.Survey(out, ahead)
	} else {
		_, err = io.CopyBuffer(out, ahead, make([]byte, cores.ChunkSize))
	}
	return survey, err
}

// cancellableWriter fails once ctx has ended. It lives for one call, which may write gigabytes.
type cancellableWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c cancellableWriter) Write(p []byte) (int, error) {
	if err := context.Cause(c.ctx); err != nil {
		return 0, err
	}
	return c.w.Write(p)
}
