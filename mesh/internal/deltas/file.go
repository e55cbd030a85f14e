package deltas

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// A delta file holds the records of a complete delta in deltaFormat2, for a receiver without a link. It has
// deltaFormat3, or the recipe recode.Tokens, only if the receiver has named that format.

// ListFileFormats returns the names of the formats that OpenDelta reads.
func ListFileFormats() []string {
	return []string{deltaFormat2.String(), deltaFormatTokens.String(), emptyBaseFeature, deltaFormat3.String()}
}

// DeltaFile is the result of EncodeDelta.
type DeltaFile struct {
	Content   Scratch         // the caller closes it
	Bases     []digest.Digest // the blobs that OpenDelta needs
	BaseBytes int64           // the temporary disk space that OpenDelta needs for them
	HasTokens bool            // it is a delta of DEFLATE tokens, which not every receiver can rebuild
}

var errDeltasDisabled = oci.ErrUnsupported.Because("this node runs with --deltas never: use another node, or a bundle without deltas")

// EncodeDelta returns the smallest delta for a blob of repo, from bases that the receiver has. It returns nil if
// no delta is shorter than the blob. The receiver cannot fall back to the blob, so each delta has been rebuilt once.
// formats is the receiver's result of ListFileFormats, or nil if that is unknown.
func (s *Service) EncodeDelta(
	ctx context.Context, repo string, blob oci.Descriptor, receiverHas map[digest.Digest]bool, formats []string,
) (*DeltaFile, error) {
	if s.scratch == nil || s.relatives == nil {
		return nil, errDeltasDisabled
	}
	if blob.Size < MinBlobSize {
		return nil, nil
	}
	q := s.newFileRequest(ctx, repo, blob, receiverHas, formats)
	if len(q.bases) == 0 {
		return nil, context.Cause(ctx)
	}
	file, err := withTokenFallback(q, func(q Request) (*DeltaFile, error) { return s.writeDeltaFile(ctx, q, blob.Size) })
	if err != nil {
		s.self.Log.Info("a blob is exported whole, not as a delta", "digest", blob.Digest, "error", err)
		return nil, context.Cause(ctx)
	}
	return file, nil
}

// newFileRequest returns the request that a receiver with these blobs and formats would make for a blob of repo.
func (s *Service) newFileRequest(ctx context.Context, repo string, blob oci.Descriptor, receiverHas map[digest.Digest]bool, formats []string) Request {
	q := Request{digest: blob.Digest, format: deltaFormat2, bases: s.findSharedBases(ctx, repo, blob, receiverHas), waitsForDelta: true}
	if slices.Contains(formats, deltaFormat3.String()) {
		q.format = deltaFormat3
	}
	if slices.Contains(formats, emptyBaseFeature) && (len(q.bases) > 0 || s.isUncompressed(ctx, blob.Digest)) {
		q.bases = OfferEmptyBase(q.bases)
	}
	q.acceptsTokens = slices.Contains(formats, deltaFormatTokens.String())
	return q
}

// withTokenFallback calls attempt with q, and again in deltaFormatTokens if the blob's recipe is wrong.
func withTokenFallback[T *DeltaFile | int64](q Request, attempt func(Request) (T, error)) (T, error) {
	result, err := attempt(q)
	if q.acceptsTokens && errors.Is(err, errWrongRecipe) {
		q.format = deltaFormatTokens
		return attempt(q)
	}
	return result, err
}

// fetchIntoZone returns the blobs in ds with a holder in this zone. It downloads those that only other zones have.
func (s *Service) fetchIntoZone(ctx context.Context, ds []digest.Digest) ([]Base, error) {
	located := s.LocateInZone(ctx, ds)
	for _, d := range ds {
		if slices.ContainsFunc(located, func(from Base) bool { return from.Digest == d }) {
			continue
		}
		if err := s.transport.Obtain(ctx, d); err != nil {
			return nil, fmt.Errorf("fetch the base %s: %w", d, err)
		}
		located = append(located, Base{d, s.self.ID})
	}
	return located, nil
}

// errWrongRecipe means that a recipe for gzip fits the start of a blob, but not all of it.
var errWrongRecipe = errors.New("its recipe does not reproduce it")

// writeDeltaFile encodes the delta for q, copies it out of the cache, and verifies it.
func (s *Service) writeDeltaFile(ctx context.Context, q Request, size int64) (*DeltaFile, error) {
	m, err := s.awaitCompleteDelta(ctx, q, size, func(Progress) { progress.Advance(ctx) })
	if err != nil {
		return nil, err
	}
	defer s.cache.release(m)
	rebuilt, err := s.openDeltaRecords(ctx, &spoolReader{spool: m.spool}, size, s.LocateInZone(ctx, q.bases))
	if err != nil {
		return nil, err
	}
	defer rebuilt.Close()
	if got, err := q.digest.Algorithm().FromReader(rebuilt); rebuilt.mayNeedTokens() {
		return nil, fmt.Errorf("%w: %w", errWrongRecipe, err)
	} else if err != nil {
		return nil, err
	} else if got != q.digest {
		return nil, fmt.Errorf("its delta yields %s", got)
	}
	file := &DeltaFile{BaseBytes: rebuilt.base.Size(), HasTokens: rebuilt.recipe.Family == recode.Tokens}
	for _, part := range rebuilt.joined.parts {
		file.Bases = append(file.Bases, part.Digest)
	}
	file.Content, err = s.scratch(ctx, &spoolReader{spool: m.spool}, size-1) // a longer delta saves nothing
	return file, err
}

// awaitCompleteDelta returns the delta for q once it is encoded and stored. The caller must release it. report is called while
// the work or the queue advances.
func (s *Service) awaitCompleteDelta(ctx context.Context, q Request, size int64, report func(Progress)) (*cachedDelta, error) {
	holding, release := context.WithCancel(ctx)
	defer release()
	s.holdInputs(holding, q)
	if _, err := s.fetchIntoZone(ctx, q.bases[:min(len(q.bases), LeadingBases)]); err != nil {
		return nil, err
	}
	if err := s.transport.Obtain(ctx, q.digest); err != nil {
		return nil, err
	}
	for restarts := 0; ; restarts++ {
		m, err := s.attemptCompleteDelta(ctx, q, size, report)
		refused, _ := errors.AsType[refusedDelta](err)
		if !refused.isWorthRetrying || restarts == maxDeltaRestarts {
			return m, err
		}
	}
}

// attemptCompleteDelta is one attempt of awaitCompleteDelta, for a blob that this node has.
func (s *Service) attemptCompleteDelta(ctx context.Context, q Request, size int64, report func(Progress)) (*cachedDelta, error) {
	if !s.cache.hasRoomFor(q, size) {
		s.awaitRoomInQueue(ctx, q, size)
	}
	m, result := s.openDelta(ctx, q, size)
	if m == nil {
		return nil, refusedDelta{result: result, isWorthRetrying: result == ResultBroken}
	}
	if err := s.followDelta(ctx, m, report); err != nil {
		s.cache.release(m)
		return nil, err
	}
	return m, nil
}

// followDelta waits for the outcome of m.
func (s *Service) followDelta(ctx context.Context, m *cachedDelta, report func(Progress)) error {
	hasAdvanced := s.WatchEncoding(m.blob)
	for {
		select {
		case <-m.finished:
			if failure := s.cache.failureOf(m); failure != "" {
				return refusedDelta{result: failure, savedBytes: m.countSavings(), isWorthRetrying: m.wasCancelled.Load()}
			}
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(deltaKeepAliveInterval):
			if hasAdvanced() {
				report(m.readProgress())
			}
		}
	}
}

// OpenDelta returns the blob of the given size that a delta from EncodeDelta yields. It first reads all of
// content, so that a reader which verifies it fails before anything is decoded. The caller must verify the
// blob's digest, and close it.
func (s *Service) OpenDelta(ctx context.Context, content io.Reader, size int64, bases []digest.Digest) (io.ReadCloser, error) {
	if s.scratch == nil {
		return nil, errDeltasDisabled
	}
	from, err := s.fetchIntoZone(ctx, bases)
	if err != nil {
		return nil, err
	}
	file, err := s.scratch(ctx, content, size)
	if err != nil {
		return nil, err
	}
	rebuilt, err := s.openDeltaRecords(ctx, io.NewSectionReader(file, 0, file.Size()), size, from)
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	rebuilt.file = file
	return rebuilt, nil
}

// deltaFileReader reads the blob that a delta file yields. It holds a rebuild slot until Close, which must be
// called once, and not during a Read.
type deltaFileReader struct {
	deltaDecoder
	ctx  context.Context // of the export or import
	pool *rebuildPool
	file Scratch // holds the records; nil if the reader does not own them
	err  error
}

// openDeltaRecords waits for a rebuild slot, and prepares the base of the delta in records.
func (s *Service) openDeltaRecords(ctx context.Context, records io.Reader, size int64, from []Base) (*deltaFileReader, error) {
	r := &deltaFileReader{deltaDecoder: deltaDecoder{records: newRecordReader(records)}, ctx: ctx, pool: &s.rebuilds}
	if err := r.readHead(deltaFormat3, from); err != nil {
		return nil, err
	}
	r.hasRecordReady = func() bool { return true }
	r.turn = s.cores.Enqueue(cores.Task{Step: cores.Rebuild, Size: size, ArrivedAt: time.Now()})
	if err := r.turn.Wait(ctx); err != nil {
		_ = r.Close()
		return nil, err
	}
	if err := r.open(ctx, s, deltaFormat3, size, 0, io.Discard); err != nil {
		_ = r.Close()
		return nil, err
	}
	return r, nil
}

// Read implements io.Reader.
func (r *deltaFileReader) Read(p []byte) (int, error) {
	for len(r.ready) == 0 && r.err == nil {
		r.err = context.Cause(r.ctx)
		if r.err == nil {
			r.err = r.decodeChunk(r.ctx)
		}
	}
	if len(r.ready) == 0 {
		return 0, r.err
	}
	return r.takeVerified(p), nil
}

// Close implements io.Closer.
func (r *deltaFileReader) Close() error {
	r.release(r.pool)
	if r.file != nil {
		return r.file.Close()
	}
	return nil
}
