package deltas

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
)

const (
	// A sender reads useless candidates for at most searchWorkFactor times the target's cost. To find the files of a small
	// layer in a large one, it may read searchBonusFactor times the blob's size more, which is all that it can save, and at
	// most maxSearchBonus. See searchAllowance.
	searchWorkFactor  = 8
	searchBonusFactor = 64
	maxSearchBonus    = 512 << 20
)

// searchAllowance returns how much may be spent on candidates that turn out to be useless, in either
// unit of searchCost. It shrinks with the share of the target that is still missing, because so does
// the possible gain.
func searchAllowance(targetCost, blobSize int64, missing float64) int64 {
	bonus := float64(min(searchBonusFactor*blobSize, maxSearchBonus))
	return int64(missing * (searchWorkFactor*float64(targetCost) + missing*bonus))
}

// searchCost is a writer that adds up the cost of reading a stream. The work alone is no bound for a
// search: a few MB of compressed zeros would keep all other deltas waiting while they expand to tens of GB.
type searchCost struct{ Work, Bytes int64 }

func (c searchCost) exceeds(limit searchCost) bool {
	return c.Work > limit.Work || c.Bytes > limit.Bytes
}

func (c *searchCost) Write(p []byte) (int, error) {
	c.Work += delta.Work(p)
	c.Bytes += int64(len(p))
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
	if l.spent.exceeds(l.allowance) {
		return 0, errSearchLimit
	}
	return l.w.Write(p)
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

// An upload is new if at least minNewShare of it is in none of the bases.
const minNewShare = 0.75

// IsUploadNew compares the first size bytes of upload with bases. A push waits for it.
func (s *Service) IsUploadNew(ctx context.Context, upload io.ReaderAt, size int64, bases []Base) bool {
	turn := s.cores.Enqueue(cores.Task{Step: cores.Search, Size: size, ArrivedAt: time.Now(), IsUrgent: true})
	defer turn.End()
	if err := turn.Wait(ctx); err != nil {
		return false
	}
	ctx = withWorkObserver(ctx, workObserver{turn: turn, meter: &s.cache.progress})
	// The upload is the start of a larger blob, whose files may be anywhere in a base.
	search := baseSearch{Service: s, size: max(size, maxSearchBonus/searchBonusFactor), format: deltaFormat3, turn: turn}
	_ = search.sampleTarget(ctx, io.NewSectionReader(upload, 0, size)) // it fails where the bytes end, and the sample has what came before
	if err := search.probeCandidates(ctx, bases, minNewShare); err != nil {
		return false
	}
	return ctx.Err() == nil && search.target.Cost.Bytes >= size/2 && search.sample.Missing() >= minNewShare
}
