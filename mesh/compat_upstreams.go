package mesh

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"
)

// completeUpstreams accepts a nil o. The methods of Outside itself must then not be called.
func completeUpstreams(o Outside) upstreamSource {
	return struct {
		Outside
		upstreamRangeFetcher
		jobRunner
		EvictionRanker
	}{
		o,
		resolve[upstreamRangeFetcher](o, noRanges{}),
		resolve[jobRunner](o, newBasicJobs(o)),
		resolve[EvictionRanker](o, basicUpstreams{}),
	}
}

// basicJobs adapts an Outside that is no jobRunner, and may have a method for each single fact instead.
type basicJobs struct {
	backgroundFetcher
	sharedLinkWatcher
	deltaPreferrer
	slowLinkAssumer
	fetchSizer
}

func newBasicJobs(o Outside) *basicJobs {
	basic := basicUpstreams{resolve[upstreamRangeFetcher](o, noRanges{})}
	return &basicJobs{
		resolve[backgroundFetcher](o, basic),
		resolve[sharedLinkWatcher](o, basic),
		resolve[deltaPreferrer](o, basic),
		resolve[slowLinkAssumer](o, basic),
		resolve[fetchSizer](o, basic),
	}
}

// AttachDemands does nothing, because Import registers a basicImporter.
func (*basicJobs) AttachDemands(func(digest.Digest, *Interest) (remove func())) {}

func (j *basicJobs) DescribeFetch(d digest.Digest) FetchState {
	_, isAllowed := j.BackgroundPolicy(d)
	return FetchState{Size: j.ExpectedSize(d), IsMetered: j.PrefersDeltas(d), IsBackgroundPaused: !isAllowed, IsLinkAlive: j.IsLinkAlive(d)}
}

// basicImporter stands in for the Interest of such an Outside in one blob.
type basicImporter struct {
	jobs   *basicJobs
	digest digest.Digest
}

func (i *basicImporter) IsRequired() bool {
	isRequired, _ := i.jobs.BackgroundPolicy(i.digest)
	return isRequired
}

func (*basicImporter) IsRecall() bool              { return false }
func (i *basicImporter) IsHurried() bool           { return !i.jobs.AssumesSlowLink(i.digest) }
func (i *basicImporter) SetAwaited(isAwaited bool) { i.jobs.SetAwaited(i.digest, isAwaited) }

// backgroundFetcher is an Outside that has its own limits for what no client waits for.
type backgroundFetcher interface {
	// SetAwaited says whether a client waits for the body that Fetch returns for d.
	SetAwaited(d digest.Digest, isAwaited bool)
	// BackgroundPolicy reports whether d must be stored even if the cache is too small for it, and whether bytes
	// that no client waits for may be fetched now.
	BackgroundPolicy(d digest.Digest) (isRequired, isAllowed bool)
	// FetchRangeInBackground is FetchRange within those limits.
	FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error)
}

// sharedLinkWatcher is an Outside whose downloads can share one connection. A download is then silent
// while it is the others' turn, and asking again would waste its bytes that are already queued.
type sharedLinkWatcher interface {
	IsLinkAlive(d digest.Digest) bool
}

// deltaPreferrer is an Outside that can have single downloads behave as with AlwaysDeltas, such as
// those of a site with a budget.
type deltaPreferrer interface {
	PrefersDeltas(d digest.Digest) bool
}

// slowLinkAssumer is an Outside that knows for which downloads no client waits.
type slowLinkAssumer interface {
	// AssumesSlowLink reports whether no client waits for d.
	AssumesSlowLink(d digest.Digest) bool
}

// fetchSizer is an Outside that knows the size of a blob before any manifest of the mesh names it.
type fetchSizer interface {
	// ExpectedSize returns 0 if the size is unknown.
	ExpectedSize(d digest.Digest) int64
}

// noRanges stands in for upstreams that send only whole blobs.
type noRanges struct{}

func (noRanges) FetchRange(context.Context, digest.Digest, int64, int64) (io.ReadCloser, error) {
	return nil, errors.ErrUnsupported
}

// basicUpstreams stands in for upstreams that treat all blobs alike, and require every import.
type basicUpstreams struct{ upstreamRangeFetcher }

func (basicUpstreams) SetAwaited(digest.Digest, bool)              {}
func (basicUpstreams) BackgroundPolicy(digest.Digest) (bool, bool) { return true, true }
func (basicUpstreams) IsLinkAlive(digest.Digest) bool              { return false }
func (basicUpstreams) PrefersDeltas(digest.Digest) bool            { return false }
func (basicUpstreams) AssumesSlowLink(digest.Digest) bool          { return false }
func (basicUpstreams) ExpectedSize(digest.Digest) int64            { return 0 }

func (u basicUpstreams) FetchRangeInBackground(ctx context.Context, d digest.Digest, off, end int64) (io.ReadCloser, error) {
	return u.FetchRange(ctx, d, off, end)
}

func (basicUpstreams) EvictionRanks(ds []digest.Digest) ([]EvictionRank, error) {
	return slices.Repeat([]EvictionRank{RankTagged}, len(ds)), nil
}
