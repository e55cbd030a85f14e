package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// order names a blob that is to be fetched from an upstream.
type order struct {
	Repo   string        `json:"repo"` // here
	Name   string        `json:"name"` // there
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size,omitempty"` // as the image says, or what the asker was told; 0: not known
	// Resume says that another node began, so that others may have a part.
	Resume bool   `json:"resume,omitempty"`
	Cause  string `json:"cause,omitempty"` // "" where a client waits
	Loose  bool   `json:"loose,omitempty"` // no manifest of the mesh names it

	Passed []string `json:"passed,omitempty"` // the meshes that it comes from
	// Hold has the owners of the blob hold it too, see Mirror.hold.
	Hold bool `json:"hold,omitempty"`

	verifyOnly bool // hash the upstream's bytes and store nothing; sent as verifyPath
}

// steps is how far something is that goes on without those who asked for it.
type steps struct {
	grown chan struct{} // closed when the blob can be followed, or all is over
	done  chan struct{} // closed when all is over
	err   error         // set before
	once  sync.Once
	began atomic.Bool // bytes came from outside
}

func newSteps() *steps { return &steps{grown: make(chan struct{}), done: make(chan struct{})} }

func (s *steps) grows() {
	s.began.Store(true)
	s.open()
}

func (s *steps) open() { s.once.Do(func() { close(s.grown) }) }

func (s *steps) end(err error) {
	s.err = err
	close(s.done)
	s.open()
}

// wait returns nil once the blob can be followed, or why it cannot.
func (s *steps) wait(ctx context.Context) error {
	select {
	case <-s.grown:
	case <-ctx.Done():
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	select {
	case <-s.done:
		return s.err
	default:
		return nil
	}
}

// work is what goes on for the blobs of each repository, once for all who want one. Other
// repositories may have the same blob where this one's upstream lacks it, or fails.
type work struct {
	mu  sync.Mutex
	now map[digest.Digest][]*job // one for each repository
}

type job struct {
	order
	*steps
	awaited atomic.Bool // a client waits for the blob

	asked   atomic.Int32            // how often the upstream was asked for the blob
	sent    atomic.Bool             // and it began to send it
	refusal atomic.Pointer[refusal] // its last answer, unless that was the blob

	reached atomic.Int64 // the offset that it was last asked for
	repeats atomic.Int32 // how often it sent the bytes before that offset again
}

type refusal struct{ error }

// maxRepeats is how often in a row an upstream that ignores Range may send the beginning of a blob
// again, and nothing new.
const maxRepeats = 2

// final is an error that ends a download, see mesh.Outside.
type final struct{ error }

// Final marks the error.
func (final) Final() {}

func (f final) Unwrap() error { return f.error }

// begin returns the job for the blob that o names, which do does if it is a new one.
func (w *work) begin(ctx context.Context, m *Mirror, o order, do func(context.Context, *job) error) *job {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, j := range w.now[o.Digest] {
		if j.Repo == o.Repo {
			return j
		}
	}
	j := &job{order: o, steps: newSteps()}
	if w.now == nil {
		w.now = map[digest.Digest][]*job{}
	}
	w.now[o.Digest] = append(w.now[o.Digest], j)
	begun := m.background(ctx, func(ctx context.Context) {
		err := do(ctx, j)
		w.mu.Lock()
		w.drop(j)
		w.mu.Unlock()
		j.end(j.lasting(err))
	})
	if !begun {
		w.drop(j)
		j.end(errStopping)
	}
	return j
}

// drop forgets a job; the lock is held.
func (w *work) drop(j *job) {
	left := slices.DeleteFunc(slices.Clone(w.now[j.Digest]), func(o *job) bool { return o == j })
	if w.now[j.Digest] = left; len(left) == 0 {
		delete(w.now, j.Digest)
	}
}

// next returns the job for d that was not tried and whose upstream was asked least often,
// or nil: one that falls silent is asked again after the others.
func (w *work) next(d digest.Digest, tried []*job) (least *job) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, j := range w.now[d] {
		if !slices.Contains(tried, j) && (least == nil || j.asked.Load() < least.asked.Load()) {
			least = j
		}
	}
	return least
}

// lasting returns why a job failed. What came in part is not unknown, whatever the
// upstream says of the rest.
func (j *job) lasting(err error) error {
	if (j.began.Load() || j.sent.Load()) && errors.Is(err, oci.ErrBlobUnknown) {
		return oci.ErrUnavailable.Because("the download of the blob broke off: try again")
	}
	return err
}

// bring has a node fetch a blob from the upstream, and returns once it can be opened
// in the mesh. Where that node goes, another one goes on.
func (m *Mirror) bring(ctx context.Context, u *upstreamConfig, o order) (*job, error) {
	j := m.bringing.begin(ctx, m, o, func(ctx context.Context, j *job) error {
		m.failed.forget(o.Digest)
		allGaveUp, err := m.fetchOnAnyNode(ctx, u, o, j.steps)
		if allGaveUp {
			m.failed.put(o.Digest, struct{}{}, missTime)
		}
		if err == nil {
			m.recordDownload(ctx, j)
		}
		return err
	})
	return j, j.wait(ctx)
}

// fetchOnAnyNode sends o to one fetcher after another until one completes it. allGaveUp reports
// that every fetcher that was tried returned a failure; an unreachable one may still be working.
func (m *Mirror) fetchOnAnyNode(ctx context.Context, u *upstreamConfig, o order, progress *steps) (allGaveUp bool, err error) {
	failures, verdicts := 0, 0
	isUnknown := false
	err = m.tryNodes(ctx, u, func() []string { return m.fetchers(u, o.Digest) }, func(id string) (isFinal bool, err error) {
		// A Hold request reports no progress, so any failed node may have a part of the blob.
		o.Resume = progress.began.Load() || o.Hold && failures > 0
		err = m.fetchAt(ctx, id, o, progress.grows)
		isUnknown = errors.Is(err, oci.ErrBlobUnknown) && !progress.began.Load()
		if err != nil && !errors.Is(err, errInside) {
			failures++
		}
		if isNodeVerdict(err) {
			verdicts++
		}
		return isUnknown, err
	})
	return err != nil && !isUnknown && failures > 0 && verdicts == failures, err
}

// fetch begins to fetch a blob here.
func (m *Mirror) fetch(ctx context.Context, o order) *job {
	if o.verifyOnly {
		j := m.verifying.begin(ctx, m, o, m.verifyBlob)
		if o.Cause == "" {
			j.awaited.Store(true)
		}
		return j
	}
	if o.Hold {
		return m.holding.begin(ctx, m, o, m.hold)
	}
	if o.Loose {
		m.loose.put(o.Digest, struct{}{}, looseTime)
	}
	j := m.fetching.begin(ctx, m, o, m.importBlob)
	if o.Cause == "" {
		j.awaited.Store(true)
	}
	return j
}

// importBlob has this node make a copy from outside. On the disk there is one download of
// a blob, whichever job began it, so that it can end without a question to the upstream of j.
func (m *Mirror) importBlob(ctx context.Context, j *job) error {
	const tries = 3
	for try := 1; ; try++ {
		err := m.blobs.Import(ctx, j.Digest, j.Resume, j.grows)
		if err == nil {
			m.recordDownload(ctx, j)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		if own := j.refusal.Load(); own != nil {
			return own.error
		}
		if j.asked.Load() == 0 && try < tries {
			continue
		}
		if errors.Is(err, oci.ErrBlobUnknown) { // to another upstream, or to the mesh
			err = oci.ErrUnavailable.Because("the download of the blob failed: try again")
		}
		return err
	}
}

// errNotOrdered says that this node is not the one to fetch a blob now.
var errNotOrdered = oci.ErrUnavailable.Because("this node does not fetch the blob from outside")

// Fetch implements mesh.Outside: it opens a blob that this node was told to fetch, at the
// first upstream that has it of those that it is to come from.
func (m *Mirror) Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	var tried []*job
	var failed error = errNotOrdered
	if _, over := m.failed.get(d); over && m.bringing.next(d, nil) == nil { // the rest will not come
		failed = final{oci.ErrUnavailable.Because("the download of the blob failed: try again")}
	}
	for {
		j := m.fetching.next(d, tried)
		if j == nil {
			return nil, 0, nil, failed
		}
		tried = append(tried, j)
		body, size, told, err := m.openAt(ctx, j, off, ask)
		j.asked.Add(1)
		if err == nil {
			j.sent.Store(true)
			j.refusal.Store(nil)
			return body, size, told, nil
		}
		j.refusal.Store(&refusal{err})
		failed = err
	}
}

// GivesDeltas implements mesh.Outside.
func (m *Mirror) GivesDeltas(ctx context.Context, d digest.Digest) bool {
	j := m.fetching.next(d, nil)
	if j == nil {
		return false
	}
	o, err := m.originOf(j.Repo)
	return err == nil && o.storage.IsMesh(ctx)
}

// originOf returns the upstream of a repository, unless that is left alone now.
func (m *Mirror) originOf(repo string) (*upstreamClient, error) {
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return nil, err
	}
	o, err := m.clientFor(u)
	if err == nil {
		err = o.resting()
	}
	return o, err
}

// openAt opens the blob of a job at its upstream, or a delta to it.
func (m *Mirror) openAt(ctx context.Context, j *job, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	o, err := m.originOf(j.Repo)
	if err != nil {
		return nil, 0, nil, err
	}
	u := o.u
	if j.reached.Swap(off) != off {
		j.repeats.Store(0)
	}
	if j.repeats.Load() >= maxRepeats {
		return nil, 0, nil, final{oci.ErrUnavailable.Because("%s breaks off the download of the blob, and cannot resume it", u.Host)}
	}
	offer, err := m.restrictBases(u, ask)
	if err != nil {
		return nil, 0, nil, err
	}
	c, cause := m.counts(u.Host), cmp.Or(j.Cause, CausePull)
	body, size, told, err := o.storage.Delta(ctx, j.Name, oci.Descriptor{Digest: j.Digest, Size: j.Size}, off, offer, func(skipped int64) {
		j.repeats.Add(1)
		c.received(cause, skipped, false)
	})
	if !errors.Is(err, errNoToken) {
		o.heard(err)
	}
	if err != nil {
		return nil, 0, nil, err
	}
	if size, err = m.sizeOf(ctx, u, j, size); err != nil {
		_ = body.Close()
		return nil, 0, nil, fmt.Errorf("size of a mirrored blob: %w", err)
	}
	adjustDeltaResponse(told, ask, offer)
	c.received(cause, 0, off == 0)
	return m.inTurn(ctx, j, &counted{body, c, cause}), size, told, nil
}

// sizeOf returns the size of the blob of a job, of which the upstream says told, or -1. It
// must be what the image says: the disk has to have room for all that is announced.
func (m *Mirror) sizeOf(ctx context.Context, u *upstreamConfig, j *job, told int64) (int64, error) {
	size := j.Size
	if size == 0 { // an empty blob, or the order is of an earlier version
		var err error
		if size, err = m.named(ctx, j.Repo, j.Digest); err != nil {
			return 0, err
		}
	}
	switch {
	case size < 0 && told < 0:
		return 0, oci.ErrUnavailable.Because("%s does not say how large the blob is", u.Host)
	case size < 0:
		return told, nil
	case told >= 0 && told != size:
		return 0, oci.ErrUnavailable.Because("%s sends %d bytes for a blob of %d", u.Host, told, size)
	}
	return size, nil
}
