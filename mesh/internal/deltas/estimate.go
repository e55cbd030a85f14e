package deltas

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// RemoteReceiver describes a mesh that will download from this one in the background.
type RemoteReceiver struct {
	Has     map[digest.Digest]bool // its blobs
	Formats []string               // its result of ListFileFormats; none if it takes no deltas
	// IsOlder says that it is of release 0.5, which names no formats. That one accepts only deltaFormat2, and asks
	// for no delta below MinAwaitedBlobSize.
	IsOlder bool
}

// Estimator tells what blobs will take on a link, by encoding them as for a bundle. It does that once for each blob and
// offer of bases. It is not safe for concurrent use.
type Estimator struct {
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
func (e *Estimator) Estimate(ctx context.Context, repo string, blob oci.Descriptor, to RemoteReceiver) (bytes int64, result string, _ error) {
	s := e.service
	switch {
	case blob.Size < MinBlobSize, to.IsOlder && blob.Size < MinAwaitedBlobSize:
		return blob.Size, ResultTooSmall, nil
	case !s.CanReceive(), !to.IsOlder && !slices.Contains(to.Formats, deltaFormat2.String()):
		return blob.Size, ResultUnsupported, nil
	}
	q := s.newFileRequest(ctx, repo, blob, to.Has, to.Formats)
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
		if found, err = s.measureDelta(ctx, q, blob.Size); err != nil {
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
func (s *Service) measureDelta(ctx context.Context, q Request, size int64) (estimate, error) {
	file, err := s.writeDeltaFileWithFallback(ctx, q, size)
	if err == nil {
		defer file.Content.Close()
		return estimate{file.Content.Size(), ResultMade}, nil
	}
	refused, isRefused := errors.AsType[refusedDelta](err)
	switch {
	case ctx.Err() != nil:
		return estimate{}, context.Cause(ctx)
	case isRefused && refused.result == ResultBusy:
		return estimate{}, oci.ErrUnavailable.Because("this node has no room for another delta: try again later")
	case isRefused:
		return estimate{size - refused.savedBytes, refused.result}, nil
	case errors.As(err, new(*oci.Error)):
		return estimate{}, err
	}
	return estimate{size, ResultBroken}, nil
}

// refusedDelta is the error for a delta that its encoder has not begun, or not finished.
type refusedDelta struct {
	result     string
	savedBytes int64 // what the part before the failure saves a receiver that gets the rest of the blob unchanged
}

func (e refusedDelta) Error() string { return e.result }

// countSavings returns the bytes that m saves up to its last checkpoint.
func (m *cachedDelta) countSavings() int64 {
	last, _ := m.checkpoints.findLast(m.spool.length(), 0)
	return last.rebuildable - last.length
}
