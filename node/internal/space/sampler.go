package space

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxLargest limits the repositories that get series of their own.
const maxLargest = 20

// Catalog is the part of metadata.Catalog that a Sampler reads.
type Catalog interface {
	EachSpace(ctx context.Context, scope metadata.Scope, match func(repo string) bool, fn func(repo string, space metadata.Space)) error
}

// Sample is the space of all repositories at about one time.
type Sample struct {
	Repositories int
	Total        admin.Space
	Largest      []admin.RepositorySpace // largest first
}

// Sampler keeps the latest Sample. Latest is safe for concurrent use, and Refresh needs one caller.
type Sampler struct {
	catalog  Catalog
	interval time.Duration // least time between two samples
	log      *slog.Logger
	latest   atomic.Pointer[Sample]
	isWanted atomic.Bool // Latest was called since the last sample

	sampledAt time.Time // start of the last sample; only Refresh uses it
}

// NewSampler returns a Sampler that has no sample yet.
func NewSampler(catalog Catalog, interval time.Duration, log *slog.Logger) *Sampler {
	return &Sampler{catalog: catalog, interval: interval, log: log}
}

// Latest returns the latest sample, or nil, and makes Refresh take a new one when that is due.
func (s *Sampler) Latest() *Sample {
	s.isWanted.Store(true)
	return s.latest.Load()
}

// Refresh does nothing within the interval after a sample. After that, it takes one if one is wanted.
// Otherwise, and after a failure, it drops the last sample, so that no scrape gets an old one. Call it
// often, so that the first sample follows the first scrape closely.
func (s *Sampler) Refresh(ctx context.Context) {
	if time.Since(s.sampledAt) < s.interval {
		return
	}
	if !s.isWanted.Swap(false) {
		s.latest.Store(nil)
		return
	}
	s.sampledAt = time.Now()
	sample := new(Sample)
	if err := s.catalog.EachSpace(ctx, metadata.Scope{}, nil, sample.add); err != nil {
		sample = nil
		if ctx.Err() == nil {
			s.log.Warn("cannot measure the space of the repositories", "error", err)
		}
	}
	s.latest.Store(sample)
}

func (s *Sample) add(repo string, space metadata.Space) {
	s.Repositories++
	s.Total.Add(admin.Space(space))
	s.Largest = append(s.Largest, admin.RepositorySpace{Repository: repo, Space: admin.Space(space)})
	slices.SortStableFunc(s.Largest, func(a, b admin.RepositorySpace) int { return cmp.Compare(b.Bytes, a.Bytes) })
	s.Largest = s.Largest[:min(len(s.Largest), maxLargest)]
}
