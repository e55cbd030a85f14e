package running

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	parallelFetches = 4
	fetchTimeout    = time.Minute
	// fetchesPerBatch is how many images are fetched between two checks of the disks' share, and maxFetchesPerRun
	// how many before new entries get their turn.
	fetchesPerBatch, maxFetchesPerRun = 16, 256
	// recheckIntervals times Config.Interval is the time between two looks at an image's manifests, and the longest
	// back-off during an outage. Looking at stored manifests costs the upstream no request.
	recheckIntervals = 60
	// capacityPercent of the mesh's capacity may hold mirrored running images, so that pushes and pulls find room.
	capacityPercent = 75
)

// fetchState is the leader's record of the fetches for an entry.
type fetchState struct {
	due        time.Time
	backoff    time.Duration
	failure    string           // why a manifest is missing
	blobs      []oci.Descriptor // of the stored manifests
	isImported bool             // see entry.IsImported; false also without an answer
	fallbacks  string           // see entry.Fallbacks
}

type fetchTable struct {
	mu        sync.Mutex
	states    map[image]fetchState
	upstreams map[string]uint64 // their revisions at the last run
}

// FetchManifests stores the manifests that the mesh lacks of running images, and admits those that fit. Their pins then
// fetch the blobs. Call it periodically on the leader, from one goroutine.
func (s *Service) FetchManifests(ctx context.Context) {
	u, err := s.currentUnion()
	if err != nil {
		return // StoreReports logs it
	}
	isMirrored := s.cfg.Mirror.Names()
	due := s.fetches.listDue(u, s.cfg.Mirror.UpstreamRevisions(), s.cfg.Now())
	for batch := range slices.Chunk(due[:min(len(due), maxFetchesPerRun)], fetchesPerBatch) {
		var fetching errgroup.Group
		fetching.SetLimit(parallelFetches)
		for _, i := range batch {
			fetching.Go(func() error {
				result := s.fetchImage(ctx, i, isMirrored(i.Repo) && u.mayStillRun(u.entries[i]))
				if !isMirrored(i.Repo) {
					result.blobs = nil // a pushed image has its space already
					result.isImported = result.lacksDigest
				}
				s.recordFetch(i, result)
				return nil
			})
		}
		_ = fetching.Wait() // the goroutines return no errors
		if err := s.admitEntries(ctx); err != nil {
			s.cfg.Log.Debug("could not store which running images fit the disks; retrying", "error", err)
		}
	}
}

// listDue returns the entries to look at, new ones first. A change of the upstreams ends all back-offs.
func (t *fetchTable) listDue(u *union, upstreams map[string]uint64, now time.Time) (due []image) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.states == nil || !maps.Equal(upstreams, t.upstreams) {
		t.states = map[image]fetchState{}
		t.upstreams = upstreams
	}
	maps.DeleteFunc(t.states, func(i image, _ fetchState) bool { _, exists := u.entries[i]; return !exists })
	for i, e := range u.entries {
		if e.Admission == unmeasured || !now.Before(t.states[i].due) {
			due = append(due, i)
		}
	}
	slices.SortFunc(due, func(a, b image) int { return cmp.Or(t.states[a].due.Compare(t.states[b].due), a.compare(b)) })
	return due
}

func (t *fetchTable) copyStates() map[image]fetchState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.states)
}

type fetchResult struct {
	blobs []oci.Descriptor
	err   error
	// lacksDigest says that the repository lacks the runtime's digest, and isImported that no upstream will supply it.
	lacksDigest, isImported bool
	fallbacks               string
}

// fetchImage returns the blobs of an image. It asks the upstream for missing manifests only if mayAsk is set.
func (s *Service) fetchImage(ctx context.Context, i image, mayAsk bool) (result fetchResult) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	for _, ref := range i.listReferences() {
		parts, err := s.checkLinks(ctx, i, ref)
		if mayAsk && (oci.IsManifestUnknown(err) || len(parts.MissingImages()) > 0) {
			err = s.fetchReference(ctx, i, ref)
			parts, _ = s.checkLinks(ctx, i, ref)
			if err == nil && len(parts.MissingImages()) > 0 {
				err = oci.ErrManifestUnknown
			}
			result.err = cmp.Or(result.err, err)
		}

		root, rootErr := s.resolveStored(i.Repo, ref)
		if ref.Digest != "" && i.Tag != "" && oci.IsManifestUnknown(rootErr) {
			result.lacksDigest = true
			result.isImported = mayAsk && (oci.IsManifestUnknown(err) || errors.Is(err, errNotAsked))
		}
		if rootErr == nil {
			if chosen := s.choosePlatform(ctx, i, root); oci.PlatformName(&chosen) != i.Platform {
				result.fallbacks += "," + oci.PlatformName(&chosen)
			}
		}

		for _, platform := range parts.Images() {
			result.blobs = append(result.blobs, platform.Blobs...)
		}
	}
	return result
}

// recordFetch stores the state of i, and when to look at it again.
func (s *Service) recordFetch(i image, result fetchResult) {
	state := fetchState{blobs: result.blobs, isImported: result.isImported, fallbacks: result.fallbacks}
	recheckDelay := recheckIntervals * s.cfg.Interval
	retries := backoff.Exponential{First: s.cfg.Interval, Max: recheckDelay}
	if oci.IsManifestUnknown(result.err) || errors.Is(result.err, oci.ErrDenied) { // it lasts, and a site's link must be idle
		retries.Max = max(recheckDelay, s.cfg.Day)
	}
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	if result.err != nil {
		state.failure, state.backoff = describeFetchFailure(result.err), retries.Next(s.fetches.states[i].backoff)
	}
	state.due = s.cfg.Now().Add(cmp.Or(state.backoff, recheckDelay))
	s.fetches.states[i] = state
}

var errNotAsked = errors.New("its upstream is offline, or its patterns exclude the image")

// fetchReference stores the manifest that ref names, and those below it for the platform of i.
func (s *Service) fetchReference(ctx context.Context, i image, ref oci.Reference) error {
	if !s.cfg.Mirror.Wants(i.Repo) {
		return errNotAsked
	}
	root, err := s.resolveStored(i.Repo, ref)
	if oci.IsManifestUnknown(err) {
		root, err = s.cfg.Mirror.FetchManifest(ctx, i.Repo, ref)
	}
	if err != nil {
		return err
	}
	platform := s.choosePlatform(ctx, i, root)
	return s.cfg.Mirror.Want(ctx, i.Repo, oci.Reference{Digest: root}, &platform)
}

func describeFetchFailure(err error) string {
	switch {
	case oci.IsManifestUnknown(err) && !mirror.IsWaiting(err):
		return "its upstream does not have it"
	case errors.Is(err, oci.ErrDenied):
		return "the mesh may need a login at its upstream: " + toPrintable(mirror.SummarizeError(err))
	}
	return toPrintable(mirror.SummarizeError(err))
}

// admitEntries decides which entries fit into capacityPercent of the mesh: first those that run now, and of these the
// admitted and then the oldest. An excess one is admitted only once all are measured, which a new leader has yet to do.
func (s *Service) admitEntries(ctx context.Context) error {
	u, err := s.currentUnion()
	if err != nil {
		return err
	}
	limit := cmp.Or(s.cfg.Capacity(), math.MaxInt64) / 100 * capacityPercent
	states := s.fetches.copyStates()
	isMeasured := func(e entry) bool { return !states[e.image].due.IsZero() }
	entries := slices.Collect(maps.Values(u.entries))
	isAllMeasured := !slices.ContainsFunc(entries, func(e entry) bool { return !isMeasured(e) })
	isExcess := findExcess(entries, states, limit)
	if len(isExcess) > 0 {
		isRunning := map[image]bool{}
		for _, r := range s.gatherReports(ctx).reports {
			for _, one := range r.images {
				for _, i := range s.listKept(one) {
					isRunning[i] = true
				}
			}
		}
		slices.SortFunc(entries, func(a, b entry) int {
			return cmp.Or(compareFalseFirst(!isRunning[a.image], !isRunning[b.image]), compareFalseFirst(a.Admission != admitted, b.Admission != admitted),
				cmp.Compare(a.FirstDay, b.FirstDay), a.compare(b.image))
		})
		isExcess = findExcess(entries, states, limit)
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	return s.updateUnion(ctx, func(u *union) {
		for i, e := range u.entries {
			if isExcess[i] {
				e.Admission = excess
			} else if isMeasured(e) && (e.Admission == unmeasured || isAllMeasured) {
				e.Admission = admitted
			}
			if isMeasured(e) {
				e.IsImported = e.IsImported || states[i].isImported
				e.Fallbacks = states[i].fallbacks
			}
			u.entries[i] = e
		}
	})
}

// findExcess admits entries in their order, and returns those whose further blobs would exceed limit bytes.
func findExcess(entries []entry, states map[image]fetchState, limit int64) map[image]bool {
	isExcess := map[image]bool{}
	isAdmitted := map[digest.Digest]bool{}
	for _, e := range entries {
		left := limit
		added := map[digest.Digest]bool{}
		for _, b := range states[e.image].blobs {
			if left >= 0 && !isAdmitted[b.Digest] && !added[b.Digest] {
				left -= max(b.Size, 0)
				added[b.Digest] = true
			}
		}
		if left < 0 {
			isExcess[e.image] = true
			continue
		}
		limit = left
		maps.Copy(isAdmitted, added)
	}
	return isExcess
}
