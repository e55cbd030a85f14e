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

// fetchRequest asks a node to download a blob from an upstream.
type order struct {
	Repo   string        `json:"repo"` // repository name in this mesh
	Name   string        `json:"name"` // repository name at the upstream
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size,omitempty"` // from the manifest or the upstream's HEAD; 0 if unknown
	// Resume is set if another node has begun the download, so that members may have a part of the
	// blob.
	Resume bool   `json:"resume,omitempty"`
	Cause  string `json:"cause,omitempty"` // CauseKeep or CauseSync; empty if a client is waiting
	Loose  bool   `json:"loose,omitempty"` // no manifest in the mesh names the blob

	Passed []string `json:"passed,omitempty"` // the meshes that the request has passed; see oci.PassedHeader
	// Hold also asks for durable copies at the blob's owners; see Mirror.fetchAndReplicate.
	Hold bool `json:"hold,omitempty"`

	verifyOnly bool // hash the upstream's bytes and store nothing; sent as verifyPath
}

// progress tracks a download that outlives the request that started it.
type steps struct {
	grown chan struct{} // closed when readers can follow the blob, or when the download has ended
	done  chan struct{} // closed when the download has ended
	err   error         // valid once done is closed
	once  sync.Once
	began atomic.Bool // at least one byte from the upstream is stored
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

// waitReadable returns nil once readers can follow the blob. If the download has failed by then, it
// returns that error.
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

// jobGroup runs at most one job for each pair of blob and repository, which all callers share.
// Repositories do not share jobs, because one upstream may lack a blob, or fail, while another has
// it.
type work struct {
	mu  sync.Mutex
	now map[digest.Digest][]*job // at most one job for each repository
}

// fetchJob is one running fetchRequest.
type job struct {
	order
	*steps
	awaited atomic.Bool // a client is waiting for the blob, so it is not throttled

	asked   atomic.Int32            // number of requests to the upstream
	sent    atomic.Bool             // the upstream has answered a request with the blob
	refusal atomic.Pointer[refusal] // the error of the last request; nil if that succeeded

	reached atomic.Int64 // the offset of the last request
	repeats atomic.Int32 // responses in a row that ignored Range and restarted before that offset
}

// storedError boxes an error for atomic.Pointer.
type refusal struct{ error }

// maxRestarts is how often in a row an upstream that ignores Range may resend the start of a blob
// without adding new bytes.
const maxRepeats = 2

// finalError marks an error after which the mesh does not retry the download; see mesh.Outside.
type final struct{ error }

// Final is the marker method that package mesh looks for.
func (final) Final() {}

func (f final) Unwrap() error { return f.error }

// startOrJoin returns the running job for req's blob and repository. If there is none, it starts one
// that calls run in the background.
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

// removeLocked removes a job from the group. The caller holds the lock.
func (w *work) drop(j *job) {
	left := slices.DeleteFunc(slices.Clone(w.now[j.Digest]), func(o *job) bool { return o == j })
	if w.now[j.Digest] = left; len(left) == 0 {
		delete(w.now, j.Digest)
	}
}

// leastTried returns the job for d with the fewest upstream requests, ignoring those in tried, or
// nil. An upstream that stalls is thus retried only after the others.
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

// failureForClients returns the error to report for a failed job. Once the upstream has sent a part
// of the blob, the blob exists, so a later 404 becomes ErrUnavailable.
func (j *job) lasting(err error) error {
	if (j.began.Load() || j.sent.Load()) && errors.Is(err, oci.ErrBlobUnknown) {
		return oci.ErrUnavailable.Because("the download of the blob broke off: try again")
	}
	return err
}

// requestFetch has a fetcher download a blob from the upstream, and returns once the blob can be
// opened in the mesh. If that fetcher fails, the next one continues the download.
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

// startLocalFetch starts or joins the job for req on this node.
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

// importBlob downloads j's blob to this node's disk. The disk runs one download for each blob, which
// the jobs of all repositories share. That download can fail before j's upstream was asked, in which
// case importBlob tries again.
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
		if errors.Is(err, oci.ErrBlobUnknown) { // the 404 came from another upstream or from the mesh, not from j's upstream
			err = oci.ErrUnavailable.Because("the download of the blob failed: try again")
		}
		return err
	}
}

// errNotFetcher is returned by Fetch if this node has no job for the blob.
var errNotOrdered = oci.ErrUnavailable.Because("this node does not fetch the blob from outside")

// Fetch implements mesh.Outside. It opens a blob for which this node has a fetch job. If several
// repositories want the blob, it uses the first of their upstreams that sends it.
func (m *Mirror) Fetch(ctx context.Context, d digest.Digest, off int64, ask http.Header) (io.ReadCloser, int64, http.Header, error) {
	var tried []*job
	var failed error = errNotOrdered
	if _, over := m.failed.get(d); over && m.bringing.next(d, nil) == nil { // no fetcher will supply the rest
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

// availableClient returns the client for repo's upstream, or an error during its back-off.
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

// openUpstreamBlob requests j's blob from its upstream at the given offset. The body may be a delta
// if deltaHeader offers bases.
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

// checkBlobSize returns the size of j's blob, given the size that the upstream announced, or -1 for
// none. An announced size must match the manifest's, because the disk reserves room for it.
func (m *Mirror) sizeOf(ctx context.Context, u *upstreamConfig, j *job, told int64) (int64, error) {
	size := j.Size
	if size == 0 { // the blob is empty, or an earlier version sent the request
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
