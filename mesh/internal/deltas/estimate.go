package deltas

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// RemoteReceiver describes a mesh that will download from this one in the background.
type RemoteReceiver struct {
	Has     map[digest.Digest]bool // its blobs
	Formats []string               // its result of ListFileFormats; none if it takes no deltas
	// MayUseBase, if not nil, reports whether the mesh has the right to a delta from one of its blobs.
	MayUseBase func(digest.Digest) bool
}

// Estimator tells what blobs will take on a link, by computing the deltas that the receivers will then get. It does that once
// for each blob and offer of bases. It is not safe for concurrent use.
type Estimator struct {
	// OnProgress, if not nil, is called while Estimate advances. percent is of all its work on the blob.
	OnProgress func(isQueued bool, percent int)
	// OnNotKept, if not nil, is called if the disk has no room to keep a delta until the receivers ask for it.
	OnNotKept func()

	service *Service
	known   map[deltaKey]estimate
}

type estimate struct {
	bytes  int64
	result string
}

// NewEstimator returns an Estimator that has encoded nothing yet.
func (s *Service) NewEstimator() *Estimator {
	return &Estimator{service: s, known: map[deltaKey]estimate{}}
}

// Estimate returns the bytes that will cross for a blob of repo, which this mesh must have, and the delta result.
func (e *Estimator) Estimate(ctx context.Context, repo string, blob oci.Descriptor, to RemoteReceiver) (length int64, result string, _ error) {
	s := e.service
	switch {
	case blob.Size < MinBlobSize:
		return blob.Size, ResultTooSmall, nil
	case !s.CanReceive(), !slices.Contains(to.Formats, deltaFormat2.String()):
		return blob.Size, ResultUnsupported, nil
	}
	q := s.newFileRequest(ctx, repo, blob, to.Has, to.Formats)
	if to.MayUseBase != nil {
		q.bases = slices.DeleteFunc(q.bases, func(base digest.Digest) bool { return !to.MayUseBase(base) })
	}
	if !q.OffersBases() {
		return blob.Size, ResultNoBase, context.Cause(ctx)
	}
	key := deltaKey{blob: q.digest, format: q.format, acceptsTokens: q.acceptsTokens}
	for _, base := range q.bases {
		key.base += baseList(base)
	}
	found, isKnown := e.known[key]
	if !isKnown {
		var err error
		if found, err = e.measureDelta(ctx, q, blob.Size); err != nil {
			return 0, "", err
		}
		if found.result != ResultMade && slices.Equal(q.bases, []digest.Digest{oci.EmptyDeltaBase}) { // as in Request.ParseResponse
			found.result = ResultNoBase
		}
		e.known[key] = found
	}
	return found.bytes, found.result, nil
}

// measureDelta encodes the delta for q. It fails where the result says nothing of a later download.
func (e *Estimator) measureDelta(ctx context.Context, q Request, size int64) (estimate, error) {
	length, err := withTokenFallback(q, func(q Request) (int64, error) { return e.prepareDelta(ctx, q, size) })
	if err == nil {
		return estimate{length, ResultMade}, nil
	}
	refused, isRefused := errors.AsType[refusedDelta](err)
	switch {
	case ctx.Err() != nil:
		return estimate{}, context.Cause(ctx)
	case isRefused && refused.result == ResultBusy:
		return estimate{}, oci.ErrUnavailable.Because("this node has too many deltas in its queue, or is stopping: try again later")
	case isRefused:
		return estimate{size - refused.savedBytes, refused.result}, nil
	case errors.As(err, new(*oci.Error)):
		return estimate{}, err
	}
	return estimate{size, ResultBroken}, nil
}

// provePercent is about the share of an estimate's time that has passed when proveRecipe begins.
const provePercent = 70

func (e *Estimator) report(p Progress) {
	switch {
	case e.OnProgress == nil:
	case p.Stage == StageRebuilding:
		e.OnProgress(false, provePercent+p.Percent*(100-provePercent)/100)
	default:
		e.OnProgress(p.Stage == StageQueued, p.Percent*provePercent/100)
	}
}

// prepareDelta has the delta for q computed and stored, and returns its length.
func (e *Estimator) prepareDelta(ctx context.Context, q Request, size int64) (int64, error) {
	m, err := e.service.awaitCompleteDelta(ctx, q, size, e.report)
	if err != nil {
		return 0, err
	}
	defer e.service.cache.release(m)
	word, err := newRecordReader(&spoolReader{spool: m.spool}).readRecipe()
	if err != nil {
		return 0, err
	}
	recipe, err := recode.ParseRecipe(word)
	if err != nil {
		return 0, err
	}
	found, _ := loadFinding[recipeFinding](e.service, m.recipeKey())
	if hasTokenFallback(recipe) && !found.IsProven {
		if err := e.proveRecipe(ctx, q.digest, recipe); err != nil {
			return 0, err
		}
		saveFinding(ctx, e.service, m.recipeKey(), recipeFinding{Recipe: recipe, IsProven: true})
	}
	if e.OnNotKept != nil && !e.service.cache.isKept(m) {
		e.OnNotKept()
	}
	return m.spool.length(), nil
}

// proveRecipe compresses the gzip blob d again, and returns errWrongRecipe if that gives other bytes. It is the one step of a
// rebuild that the encoder has not checked, and is the same for all bases.
func (e *Estimator) proveRecipe(ctx context.Context, d digest.Digest, recipe recode.Recipe) error {
	s := e.service
	file, size, err := s.local.Open(ctx, d)
	if err != nil {
		return err
	}
	defer file.Close()
	turn := s.cores.Enqueue(cores.Task{Step: cores.Rebuild, Size: size, ArrivedAt: time.Now()})
	defer turn.End()
	if err := turn.Wait(ctx); err != nil {
		return err
	}
	recipe.Expand = recode.ExpandNone
	var layout bytes.Buffer
	rebuilt := &rebuiltBlob{Verifier: d.Verifier(), size: size, report: e.report}
	compressor := recipe.NewWriter(rebuilt, &layout)
	blob := meterProgress(withWorkObserver(ctx, workObserver{turn: turn}), file)
	err = recipe.Split(blob, cancellableWriter{ctx, compressor}, boundedLayout{&layout})
	if err == nil {
		err = compressor.Close()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errWrongRecipe, err)
	}
	if !rebuilt.Verified() {
		return errWrongRecipe
	}
	return nil
}

// boundedLayout holds no more layout ahead of its data than a receiver does.
type boundedLayout struct{ queue *bytes.Buffer }

func (l boundedLayout) Write(p []byte) (int, error) {
	if l.queue.Len() > maxBufferedPerKind {
		return 0, errors.New("the layout is too long")
	}
	return l.queue.Write(p)
}

// rebuiltBlob verifies a blob, and reports each further percent of it.
type rebuiltBlob struct {
	digest.Verifier
	written, size int64
	report        func(Progress)
}

func (b *rebuiltBlob) Write(p []byte) (int, error) {
	before := toPercent(b.written, b.size)
	b.written += int64(len(p))
	if percent := toPercent(b.written, b.size); percent > before {
		b.report(Progress{StageRebuilding, percent})
	}
	return b.Verifier.Write(p)
}

// refusedDelta is the error for a delta that its encoder has not begun, or not finished.
type refusedDelta struct {
	result     string
	savedBytes int64 // what the part before the failure saves a receiver that gets the rest of the blob unchanged
	// isWorthRetrying is set if the delta has ended without a verdict, or has broken before any long work.
	isWorthRetrying bool
}

func (e refusedDelta) Error() string { return e.result }

// countSavings returns the bytes that m saves up to its last checkpoint.
func (m *cachedDelta) countSavings() int64 {
	last, _ := m.checkpoints.findLast(m.spool.length(), 0)
	return last.rebuildable - last.length
}
