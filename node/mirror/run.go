package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// share is what all syncs from one upstream have together, so that they neither keep its
// clients waiting nor need much memory, however many tags there are.
type share struct {
	questions chan struct{} // a token for each request to the registry
	pulls     chan struct{} // for each that a budget counts
	images    chan struct{} // for each tag that is looked at
	blobs     chan struct{} // for each blob that some node is to hold
	downloads chan struct{} // for each of them that this node fetches: fewer than upstream.Registry does at once

	client atomic.Int64 // when bytes of a blob last came for a client, in nanoseconds
}

func newShare() *share {
	return &share{
		questions: make(chan struct{}, 2), pulls: make(chan struct{}, 1), images: make(chan struct{}, 6),
		blobs: make(chan struct{}, 8), downloads: make(chan struct{}, 2),
	}
}

// take waits for a token, which give puts back.
func take(ctx context.Context, tokens chan struct{}) (give func(), err error) {
	select {
	case tokens <- struct{}{}:
		return func() { <-tokens }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

const (
	maxFailures    = 100 // that a run remembers
	failuresKept   = 20  // that the mesh keeps of its last run
	maxWhy         = 300
	silencesInARow = 5 // after which a registry counts as unreachable
)

// errStopped ends a run whose outcome does not matter.
var errStopped = errors.New("stopped")

// run is one run of a sync, at the coordinator of its upstream.
type run struct {
	m     *Mirror
	plan  *syncPlan
	u     *upstreamConfig
	o     *upstreamClient
	share *share

	mu      sync.Mutex // guards the fields below
	cancel  context.CancelCauseFunc
	status  api.SyncStatus
	waiting int    // goroutines that wait for the registry
	why     string // what the last of them waits for
	silent  int    // questions in a row without an answer
	early   bool   // something may go well soon
}

func newRun(m *Mirror, p *syncPlan, u *upstreamConfig, o *upstreamClient, s *share) *run {
	return &run{m: m, plan: p, u: u, o: o, share: s, status: api.SyncStatus{Sync: p.Sync, Node: m.ID, Began: time.Now()}}
}

// stop ends the run, for a reason that is for the log.
func (r *run) stop(why error) { r.end(fmt.Errorf("%w: %w", errStopped, why)) }

func (r *run) end(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cancel != nil {
		r.cancel(err)
	}
}

func (r *run) update(change func(*api.SyncStatus)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.status)
}

// progress returns how far the run is.
func (r *run) progress() api.SyncStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.status
	s.Failures = slices.Clone(s.Failures)
	s.State = api.SyncRunning
	if r.waiting > 0 {
		s.State, s.Why = api.SyncWaiting, r.why
	}
	return s
}

// outcome returns how the run ended; err is why it did so before its end.
func (r *run) outcome(err error) api.SyncStatus {
	s := r.progress()
	s.State, s.Why, s.Ended, s.Succeeded = api.SyncCurrent, "", time.Now(), r.plan.last.Succeeded
	s.Failures = s.Failures[:min(len(s.Failures), failuresKept)]
	switch {
	case err != nil:
		s.State, s.Why = api.SyncBehind, reason(err)
	case s.Failed > 0:
		s.State = api.SyncBehind
	default:
		s.Succeeded = s.Ended
	}
	return s
}

// reason is what people are told of an error.
func reason(err error) string {
	text := err.Error()
	if known := (*oci.Error)(nil); errors.As(err, &known) {
		text = known.Message
	}
	return strings.ToValidUTF8(text[:min(len(text), maxWhy)], "")
}

func (r *run) isEarly() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.early
}

func (r *run) failed(repo, tag string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.early = r.early || errors.Is(err, oci.ErrUnavailable)
	r.status.Failed++
	if len(r.status.Failures) < maxFailures {
		r.status.Failures = append(r.status.Failures, api.SyncFailure{Repo: repo, Tag: tag, Why: reason(err)})
	}
}

// source is a repository that is copied.
type source struct {
	here, there string   // its names
	tags        []string // all that it has there, in order

	copies singleflight.Group // of images, by digest
	mu     sync.Mutex
	copied map[string]bool // digests that were copied with all that belongs to them
}

func (s *source) has(tag string) bool {
	_, found := slices.BinarySearch(s.tags, tag)
	return found
}

// all copies what the sync is for. A tag that fails is noted, and the others go on. An
// error says why the run ended before it had looked at everything.
func (r *run) all(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.mu.Lock()
	r.cancel = cancel
	r.mu.Unlock()
	names, err := r.repositories(ctx)
	if err != nil {
		return err
	}
	r.update(func(s *api.SyncStatus) { s.Repositories = len(names) })
	var working sync.WaitGroup
	for _, name := range names {
		if ctx.Err() != nil {
			break
		}
		s := &source{here: r.u.LocalName(name), there: name, copied: map[string]bool{}}
		if err := r.repository(ctx, s, &working); err != nil && ctx.Err() == nil {
			r.failed(s.here, "", err)
		}
	}
	working.Wait()
	return context.Cause(ctx)
}

// repositories returns the names of the repositories there that the sync is for. Where
// the registry does not list them, those count that the mesh has.
func (r *run) repositories(ctx context.Context) (names []string, err error) {
	if r.plan.isSingleRepo() {
		return []string{strings.TrimPrefix(r.plan.Repo, r.u.LocalName(""))}, nil
	}
	wants := func(name string) bool {
		repo := r.u.LocalName(name)
		u := r.m.upstreamSet().Lookup(repo) // the upstream for all names has some that are others' here
		return r.plan.repos.Match(oci.Components(repo)) && u != nil && u.Folder == r.u.Folder && u.Allows(name)
	}
	err = r.ask(ctx, func(ctx context.Context) error {
		names = nil
		for name, err := range r.o.registry.Repositories(ctx) {
			if err != nil {
				return err
			}
			if wants(name) {
				names = append(names, name)
			}
		}
		return nil
	})
	if !errors.Is(err, oci.ErrNotFound) && !errors.Is(err, oci.ErrDenied) {
		return names, err
	}
	r.failed(r.plan.Repo, "", oci.ErrNotFound.Because("%s does not list its repositories to this mesh: only those are copied that clients have pulled from; add a sync for each of the others", r.u.Host))
	return r.known(ctx, wants)
}

// known returns those repositories of the upstream that the mesh has.
func (r *run) known(ctx context.Context, wants func(name string) bool) (names []string, err error) {
	for last, more := "", true; more; {
		page, err := r.m.Catalog.Repositories(ctx, metadata.Page{Last: last, N: keptList}, func(repo string) bool {
			name, ours := strings.CutPrefix(repo, r.u.LocalName(""))
			return ours && wants(name)
		})
		if err != nil {
			return nil, err
		}
		for _, repo := range page.Items {
			last = repo
			names = append(names, strings.TrimPrefix(repo, r.u.LocalName("")))
		}
		more = page.More && len(page.Items) > 0
	}
	return names, nil
}

// list sets the tags of s, and returns them in the registry's order.
func (r *run) list(ctx context.Context, s *source) (listed []string, err error) {
	err = r.ask(ctx, func(ctx context.Context) error {
		listed = nil
		for tag, err := range r.o.registry.Tags(ctx, s.there) {
			if err != nil {
				return err
			}
			listed = append(listed, tag)
		}
		return nil
	})
	s.tags = slices.Sorted(slices.Values(listed))
	return listed, err
}

// repository begins to copy the tags of a repository.
func (r *run) repository(ctx context.Context, s *source, working *sync.WaitGroup) error {
	listed, err := r.list(ctx, s) // registries tend to list the newest tags last, or first: keep to their order
	if errors.Is(err, oci.ErrNameUnknown) && !r.plan.isSingleRepo() {
		err = nil // some registries list repositories whose last tag has gone
	}
	if err != nil {
		return err
	}
	wanted := 0
	for _, tag := range s.tags {
		if r.plan.matchesTag(tag) {
			wanted++
		}
	}
	r.update(func(st *api.SyncStatus) { st.Tags += wanted })
	var copying sync.WaitGroup
	for _, tag := range listed {
		if !r.plan.matchesTag(tag) {
			continue
		}
		give, err := take(ctx, r.share.images)
		if err != nil {
			break
		}
		copying.Add(1)
		working.Go(func() {
			defer copying.Done()
			defer give()
			r.tag(ctx, s, tag)
		})
	}
	working.Go(func() {
		copying.Wait()
		if err := r.removed(ctx, s); err != nil && ctx.Err() == nil {
			r.failed(s.here, "", err)
		}
		r.update(func(st *api.SyncStatus) { st.RepositoriesDone++ })
	})
	return nil
}

// tag copies one tag, and notes how that went.
func (r *run) tag(ctx context.Context, s *source, tag string) {
	moved, err := r.copyTag(ctx, s, tag)
	switch {
	case ctx.Err() != nil:
		return
	case errors.Is(err, errOtherPlatforms):
		r.update(func(st *api.SyncStatus) { st.OtherPlatforms++ })
	case err != nil:
		r.m.Log.Info("a tag could not be copied", "repository", s.here, "tag", tag, "error", err)
		r.failed(s.here, tag, err)
	}
	r.update(func(st *api.SyncStatus) {
		st.TagsDone++
		if moved {
			st.Moved++
		}
	})
}

// removed counts the tags that only the mesh still has, and with Prune removes them. A
// list may lack some, so each is asked for by itself first. That a repository has none
// at all is taken for an error of the registry.
func (r *run) removed(ctx context.Context, s *source) error {
	for last, more := "", true; more && ctx.Err() == nil; {
		page, err := r.m.Catalog.Tags(ctx, s.here, metadata.Page{Last: last, N: keptList})
		if errors.Is(err, oci.ErrNameUnknown) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, tag := range page.Items {
			if last = tag; s.has(tag) || !r.plan.matchesTag(tag) && !belongs(tag) {
				continue
			}
			r.update(func(st *api.SyncStatus) { st.Removed++ })
			if !r.plan.Prune || len(s.tags) == 0 || r.m.Immutable(s.here, tag) {
				continue
			}
			err := r.ask(ctx, func(ctx context.Context) error {
				_, err := r.o.registry.Head(ctx, s.there, tag)
				return err
			})
			if !errors.Is(err, oci.ErrManifestUnknown) {
				continue
			}
			if _, err := r.m.Catalog.DeleteTag(ctx, s.here, tag); err != nil {
				return err
			}
			r.update(func(st *api.SyncStatus) { st.Pruned++ })
		}
		more = page.More && len(page.Items) > 0
	}
	return nil
}

// ask asks the registry in the background's share, and again where it gave no answer.
func (r *run) ask(ctx context.Context, f func(context.Context) error) error {
	const tries = 3
	pause := r.m.Pause
	for try := 1; ; try++ {
		if err := r.mayAsk(ctx); err != nil {
			return err
		}
		give, err := take(ctx, r.share.questions)
		if err != nil {
			return err
		}
		err = f(ctx)
		give()
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, oci.ErrTooManyRequests):
			try--
			if err := r.wait(ctx, pause, r.u.Host+" asks to wait"); err != nil {
				return err
			}
			pause = min(2*pause, longestPause)
		case errors.Is(err, oci.ErrUnavailable) && try < tries:
			if err := r.wait(ctx, pause, reason(err)); err != nil {
				return err
			}
			pause *= 2
		default:
			r.answered(err)
			return err
		}
	}
}

// steadily has the mesh do something, and again where it cannot just now, as during an
// election.
func (r *run) steadily(ctx context.Context, f func() error) error {
	const tries = 5
	pause := r.m.Pause
	for try := 1; ; try++ {
		err := f()
		if try == tries || !errors.Is(err, oci.ErrUnavailable) {
			return err
		}
		if err := r.wait(ctx, pause, reason(err)); err != nil {
			return err
		}
		pause *= 2
	}
}

// mayAsk waits while the registry is to be left alone.
func (r *run) mayAsk(ctx context.Context) error {
	for {
		left, why := time.Until(r.o.registry.Budget().Until), r.u.Host+" asks to wait"
		if err := r.o.resting(); left <= 0 && err != nil {
			left, why = r.o.rest(), reason(err)
		}
		if left <= 0 {
			return nil
		}
		if err := r.wait(ctx, left, why); err != nil {
			return err
		}
	}
}

// answered ends the run where question after question has no answer.
func (r *run) answered(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !errors.Is(err, oci.ErrUnavailable) {
		r.silent = 0
		return
	}
	if r.silent++; r.silent >= silencesInARow && r.cancel != nil {
		r.cancel(err)
	}
}

// wait has people know what the run waits for.
func (r *run) wait(ctx context.Context, d time.Duration, why string) error {
	r.mu.Lock()
	r.waiting, r.why = r.waiting+1, why
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		r.waiting--
		r.mu.Unlock()
	}()
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// afford waits until a pull leaves enough of the registry's budget for clients: a
// tenth. Meanwhile it has the registry say now and then what is left, which is free.
func (r *run) afford(ctx context.Context, s *source, reference string) error {
	for {
		b := r.o.registry.Budget()
		spent := !b.Told.IsZero() && b.Remaining*10 < b.Limit && time.Since(b.Told) < cmp.Or(b.Window, longestWindow)
		if !spent {
			return nil
		}
		why := fmt.Sprintf("%s allows %d more pulls of %d: the last tenth is for clients", r.u.Host, b.Remaining, b.Limit)
		if err := r.wait(ctx, budgetPauses*r.m.Pause, why); err != nil {
			return err
		}
		if err := r.ask(ctx, func(ctx context.Context) error {
			_, err := r.o.registry.Head(ctx, s.there, reference)
			return err
		}); err != nil {
			return err
		}
	}
}

const (
	longestWindow = 6 * time.Hour // of a budget: Docker Hub's
	budgetPauses  = 12            // a minute
)
