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
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// fetchRequest asks a node to download a blob from an upstream.
type fetchRequest struct {
	Repo   string        `json:"repo"` // repository name in this mesh
	Name   string        `json:"name"` // repository name at the upstream
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size,omitempty"` // from the manifest or the upstream's HEAD; 0 if unknown
	// Resume is set if another node has begun the download, so that members may have a part of the
	// blob.
	Resume bool   `json:"resume,omitempty"`
	Cause  string `json:"cause,omitempty"` // CauseKeep, CauseSync or causeCompletion; empty if a client is waiting
	Loose  bool   `json:"loose,omitempty"` // no manifest in the mesh names the blob

	Passed []string `json:"passed,omitempty"` // the meshes that the request has passed; see oci.PassedHeader
	// Hold also asks for durable copies at the blob's owners; see Mirror.fetchAndReplicate.
	Hold bool `json:"hold,omitempty"`
	// FromMesh asks for a cached copy of a blob that other members have, so it needs no access to the
	// upstream.
	FromMesh bool `json:"fromMesh,omitempty"`
	// Partial is set if the client wants only ranges, which it then requests through the mesh.
	Partial bool `json:"partial,omitempty"`
	// Patient is set if the client is another mesh that waits for a delta; see oci.Read.IsPatient.
	Patient bool `json:"patient,omitempty"`
	// Urgent is set if a patient client ranks with recalls; see oci.Read.IsUrgent.
	Urgent bool `json:"urgent,omitempty"`
	// ReportsDelta asks for lineDelta.
	ReportsDelta bool `json:"reportsDelta,omitempty"`

	list     *ListCopier // set for a download that a site list needs; such a request stays on this node
	isRecall bool        // the list needs the blob to replace a blocked image
	// isAdmitted is set if the request has had its turn in this node's queue for the upstream.
	isAdmitted bool

	verifyOnly bool // hash the upstream's bytes and store nothing; sent as verifyPath
}

// isForClient reports whether a client waits for the request, as opposed to a pin or sync.
func (r fetchRequest) isForClient() bool { return r.Cause == "" && !r.Hold }

// statsCause returns the cause under which the request's bytes are counted.
func (r fetchRequest) statsCause() string {
	if r.Cause == "" || r.Cause == causeCompletion {
		return CausePull
	}
	return r.Cause
}

// progress tracks a download that outlives the request that started it.
type progress struct {
	isDelta    atomic.Bool   // the upstream's last answer was a delta, or the promise of one
	readable   chan struct{} // closed when readers can follow the blob, or when the download has ended
	done       chan struct{} // closed when the download has ended
	err        error         // valid once done is closed
	once       sync.Once
	hasStarted atomic.Bool // at least one byte from the upstream is stored
}

func newProgress() *progress {
	return &progress{readable: make(chan struct{}), done: make(chan struct{})}
}

// pendingNoticeDelay is how long a client waits for the first byte of a delta before it gets the headers alone. Until
// then, a failure still has its own status.
// containerd gives up after 30 s without headers.
const pendingNoticeDelay = 10 * time.Second

// checkPending waits until the download is readable or ctx ends. It returns oci.ErrDeltaPending instead if that takes
// pendingNoticeDelay, and the upstream has answered with a delta.
func (s *progress) checkPending(ctx context.Context) error {
	for delay := pendingNoticeDelay; ; delay = heartbeatInterval {
		select {
		case <-s.readable:
			return nil
		case <-ctx.Done():
			return nil
		case <-time.After(delay):
			if s.isDelta.Load() {
				return oci.ErrDeltaPending
			}
		}
	}
}

func (s *progress) markStarted() {
	s.hasStarted.Store(true)
	s.markReadable()
}

func (s *progress) markReadable() { s.once.Do(func() { close(s.readable) }) }

func (s *progress) finish(err error) {
	s.err = err
	close(s.done)
	s.markReadable()
}

// waitReadable returns nil once readers can follow the blob. If the download has failed by then, it
// returns that error.
func (s *progress) waitReadable(ctx context.Context) error {
	select {
	case <-s.readable:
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

// wait returns the result of the download.
func (s *progress) wait(ctx context.Context) error {
	select {
	case <-s.done:
		return s.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// jobGroup runs at most one job for each pair of blob and repository, which all callers share.
// Repositories do not share jobs, because one upstream may lack a blob, or fail, while another has
// it.
type jobGroup struct {
	mu       sync.Mutex
	byDigest map[digest.Digest][]*fetchJob // at most one job for each repository
}

// fetchJob is one running fetchRequest.
type fetchJob struct {
	fetchRequest
	*progress
	interest mesh.Interest // who waits; for a job of localFetches, it is in the mesh's table of demands

	// A job of requestedFetches tells its fetcher of the first client that joins it, the first in a hurry, and the first urgent one.
	hasAnnouncedClient, hasAnnouncedHurry, hasAnnouncedUrgency atomic.Bool

	requests    atomic.Int32                // number of requests to the upstream
	bodyStarted atomic.Bool                 // the upstream has answered a request with the blob
	lastErr     atomic.Pointer[storedError] // the error of the last request; nil if that succeeded

	listWaiters listWaiters

	lastOffset atomic.Int64 // the offset of the last request
	restarts   atomic.Int32 // responses in a row that ignored Range and restarted before that offset
}

// recordInterest notes who has asked for the job. Whether a reader of ranges waits for the stream, the download decides.
func (j *fetchJob) recordInterest(req fetchRequest) {
	if req.isRecall || req.Urgent {
		j.interest.NoteRecall()
	}
	switch req.Cause {
	case "":
		j.interest.NoteClient(req.Patient)
		if !req.Partial || (j.Partial && !j.hasStarted.Load()) {
			j.interest.SetAwaited(true)
		}
	case causeCompletion:
	default:
		j.interest.Require()
	}
}

// hasReceivedBody reports whether the upstream has sent the blob for j, which may be nil.
func (j *fetchJob) hasReceivedBody() bool { return j != nil && j.bodyStarted.Load() }

// storedError boxes an error for atomic.Pointer.
type storedError struct{ error }

// maxRestarts is how often in a row an upstream that ignores Range may resend the start of a blob
// without adding new bytes.
const maxRestarts = 2

// finalError marks an error after which the mesh does not retry the download; see mesh.Outside.
type finalError struct{ error }

// Final is the marker method that package mesh looks for.
func (finalError) Final() {}

func (f finalError) Unwrap() error { return f.error }

// startOrJoin returns the running job for req's blob and repository. If there is none, it starts one
// that calls run in the background.
func (w *jobGroup) startOrJoin(ctx context.Context, m *Mirror, req fetchRequest, run func(context.Context, *fetchJob) error) *fetchJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	if j := w.findJobLocked(req); j != nil {
		return j
	}
	j := &fetchJob{fetchRequest: req, progress: newProgress()}
	if w.byDigest == nil {
		w.byDigest = map[digest.Digest][]*fetchJob{}
	}
	w.byDigest[req.Digest] = append(w.byDigest[req.Digest], j)
	isStarted := m.background.Start(ctx, func(ctx context.Context) {
		err := run(ctx, j)
		w.mu.Lock()
		w.removeLocked(j)
		w.mu.Unlock()
		j.finish(j.failureForClients(err))
	})
	if !isStarted {
		w.removeLocked(j)
		j.finish(work.ErrStopping)
	}
	return j
}

// add registers the job j until the returned function is called. The caller runs j itself and does not share
// it.
func (w *jobGroup) add(j *fetchJob) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byDigest == nil {
		w.byDigest = map[digest.Digest][]*fetchJob{}
	}
	w.byDigest[j.Digest] = append(w.byDigest[j.Digest], j)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.removeLocked(j)
	}
}

// removeLocked removes a job from the group. The caller holds the lock.
func (w *jobGroup) removeLocked(j *fetchJob) {
	left := slices.DeleteFunc(slices.Clone(w.byDigest[j.Digest]), func(o *fetchJob) bool { return o == j })
	w.byDigest[j.Digest] = left
	if len(left) == 0 {
		delete(w.byDigest, j.Digest)
	}
}

// findJob returns the job for req's blob and repository, or nil.
func (w *jobGroup) findJob(req fetchRequest) *fetchJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.findJobLocked(req)
}

func (w *jobGroup) findJobLocked(req fetchRequest) *fetchJob {
	for _, j := range w.byDigest[req.Digest] {
		if j.Repo == req.Repo {
			return j
		}
	}
	return nil
}

// list returns the jobs for d, which the caller must not modify.
func (w *jobGroup) list(d digest.Digest) []*fetchJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.byDigest[d]
}

// leastTried returns the job for d with the fewest upstream requests, ignoring those in tried, or
// nil. An upstream that stalls is thus retried only after the others.
func (w *jobGroup) leastTried(d digest.Digest, tried []*fetchJob) (least *fetchJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, j := range w.byDigest[d] {
		if !slices.Contains(tried, j) && (least == nil || j.requests.Load() < least.requests.Load()) {
			least = j
		}
	}
	return least
}

// failureForClients returns the error to report for a failed job. Once the upstream has sent a part
// of the blob, the blob exists, so a later 404 becomes ErrUnavailable.
func (j *fetchJob) failureForClients(err error) error {
	if (j.hasStarted.Load() || j.bodyStarted.Load()) && errors.Is(err, oci.ErrBlobUnknown) {
		return oci.ErrUnavailable.Because("the download of the blob was interrupted: try again")
	}
	return err
}

// requestFetch has a fetcher download a blob from the upstream, and returns once the blob can be
// opened in the mesh. If that fetcher fails, the next one continues the download. It returns
// oci.ErrDeltaPending only if read asks for that.
func (m *Mirror) requestFetch(ctx context.Context, u *upstreamConfig, req fetchRequest, read oci.Read) (*fetchJob, error) {
	j := m.startOrJoinFetch(ctx, u, req)
	if read.WantsPendingNotice {
		if err := j.checkPending(ctx); err != nil {
			return j, err
		}
	}
	return j, j.waitReadable(ctx)
}

// startOrJoinFetch returns the job that has a fetcher download the blob of req.
func (m *Mirror) startOrJoinFetch(ctx context.Context, u *upstreamConfig, req fetchRequest) *fetchJob {
	j := m.requestedFetches.startOrJoin(ctx, m, req, func(ctx context.Context, j *fetchJob) error {
		m.abandonedBlobs.Remove(req.Digest)
		allGaveUp, err := m.fetchOnAnyNode(ctx, u, req, j.progress)
		if allGaveUp {
			m.abandonedBlobs.Put(req.Digest, struct{}{}, maxNotFoundTTL)
		}
		if err == nil {
			m.recordDownload(ctx, j)
		}
		return err
	})
	isFirstClient := req.isForClient() && !j.isForClient() && !j.hasAnnouncedClient.Swap(true)
	isFirstInHurry := req.isForClient() && !req.Patient && (j.Patient || !j.isForClient()) && !j.hasAnnouncedHurry.Swap(true)
	isFirstUrgent := req.Urgent && !j.Urgent && !j.hasAnnouncedUrgency.Swap(true)
	if isFirstClient || isFirstInHurry || isFirstUrgent {
		// The fetcher learns of the client when this request joins its job. j reports the result.
		m.background.Start(ctx, func(ctx context.Context) { _, _ = m.fetchOnAnyNode(ctx, u, req, newProgress()) })
	}
	return j
}

// fetchOnAnyNode sends req to one fetcher after another until the blob is fetched or turns out not to exist.
// allGaveUp reports that every fetcher tried has itself reported a failure. It is false if a fetcher was
// unreachable, because that fetcher may still be downloading.
func (m *Mirror) fetchOnAnyNode(ctx context.Context, u *upstreamConfig, req fetchRequest, state *progress) (allGaveUp bool, err error) {
	failures, verdicts := 0, 0
	isUnknown := false
	err = m.tryNodes(ctx, u, func() []string { return m.rankFetchers(u, req) }, func(id string) (isFinal bool, err error) {
		// A Hold request reports no progress, so any failed node may have a part of the blob.
		req.Resume = state.hasStarted.Load() || (req.Hold && failures > 0)
		err = m.fetchOnNode(ctx, id, req, state)
		isUnknown = errors.Is(err, oci.ErrBlobUnknown) && !state.hasStarted.Load()
		if err != nil && !errors.Is(err, upstreams.ErrNoEgress) {
			failures++
		}
		if isNodeVerdict(err) {
			verdicts++
		}
		return isUnknown || (isAbandoned(err) && state.hasStarted.Load()), err
	})
	return err != nil && !isUnknown && failures > 0 && verdicts == failures, err
}

// startLocalFetch starts or joins the job for req on this node.
func (m *Mirror) startLocalFetch(ctx context.Context, req fetchRequest) *fetchJob {
	if req.verifyOnly {
		j := m.verifications.startOrJoin(ctx, m, req, m.verifyBlob)
		if req.Cause == "" {
			j.interest.SetAwaited(true)
		}
		return j
	}
	if req.FromMesh {
		return m.meshCopies.startOrJoin(ctx, m, req, m.copyFromMesh)
	}
	if req.Hold {
		return m.replications.startOrJoin(ctx, m, req, m.fetchAndReplicate)
	}
	if req.Loose {
		m.untaggedBlobs.Put(req.Digest, struct{}{}, untaggedBlobTTL)
	}
	j := m.localFetches.startOrJoin(ctx, m, req, m.importBlob)
	j.recordInterest(req)
	return j
}

// importBlob downloads j's blob to this node's disk. The disk runs one download for each blob, which
// the jobs of all repositories share. That download can fail before j's upstream was asked, in which
// case importBlob tries again.
func (m *Mirror) importBlob(ctx context.Context, j *fetchJob) error {
	const tries = 3
	j.recordInterest(j.fetchRequest) // startLocalFetch may not have got that far
	if m.addDemand != nil {
		defer m.addDemand(j.Digest, &j.interest)()
	}
	read := oci.Read{Repository: j.Repo}
	if j.Partial {
		read.Partial = &oci.PartialRead{Size: j.Size}
	}
	for try := 1; ; try++ {
		err := m.blobs.Import(ctx, j.Digest, read, j.Resume, j.markStarted)
		if err == nil {
			m.recordDownload(ctx, j)
		}
		if err == nil || ctx.Err() != nil || isAbandoned(err) {
			return err
		}
		if upstreamErr := j.lastErr.Load(); upstreamErr != nil {
			return upstreamErr.error
		}
		if j.requests.Load() == 0 && try < tries {
			continue
		}
		if errors.Is(err, oci.ErrBlobUnknown) { // the 404 came from another upstream or from the mesh, not from j's upstream
			err = oci.ErrUnavailable.Because("the download of the blob failed: try again")
		}
		return err
	}
}

// errNotFetcher is returned by Fetch if this node has no job for the blob.
var errNotFetcher = oci.ErrUnavailable.Because("this node does not fetch the blob from outside")

// Fetch implements mesh.Outside. It opens a blob for which this node has a fetch job. If several
// repositories want the blob, it uses the first of their upstreams that sends it.
func (m *Mirror) Fetch(ctx context.Context, d digest.Digest, off int64, deltaHeader http.Header) (io.ReadCloser, int64, http.Header, error) {
	var tried []*fetchJob
	var failed error = errNotFetcher
	if _, isGivenUp := m.abandonedBlobs.Get(d); isGivenUp && len(m.requestedFetches.list(d)) == 0 { // no fetcher will supply the rest
		failed = finalError{oci.ErrUnavailable.Because("the download of the blob failed: try again")}
	}
	for {
		j := cmp.Or(m.localFetches.leastTried(d, tried), m.streamedBlobs.leastTried(d, tried))
		if j == nil {
			if off > 0 && failed == error(errNotFetcher) {
				m.fetchAgain(ctx, d)
			}
			return nil, 0, nil, failed
		}
		tried = append(tried, j)
		body, size, header, err := m.openUpstreamBlob(ctx, j, off, deltaHeader)
		j.requests.Add(1)
		j.isDelta.Store(header.Get(chosenBaseHeader) != "")
		if err == nil {
			j.bodyStarted.Store(true)
			j.lastErr.Store(nil)
			return body, size, header, nil
		}
		j.lastErr.Store(&storedError{err})
		failed = err
	}
}

// GivesDeltas implements mesh.Outside.
func (m *Mirror) GivesDeltas(ctx context.Context, d digest.Digest) bool {
	j := m.findSourceJob(d)
	if j == nil {
		return false
	}
	o, err := m.clientForJob(j, j.interest.IsAwaited())
	return err == nil && o.storage.IsMesh(ctx)
}

// availableClient returns the client for repo's upstream, or an error during its back-off.
func (m *Mirror) availableClient(repo string) (*upstreamClient, error) {
	u, _, err := m.upstreamFor(repo)
	if err != nil {
		return nil, err
	}
	o, err := m.clientFor(u)
	if err == nil {
		err = o.backoffError()
	}
	return o, err
}

// minUnsharedDownload is the size in bytes from which a background download is worth a connection of its own.
const minUnsharedDownload = 1 << 20

// openUpstreamBlob requests j's blob from its upstream at the given offset. The body may be a delta
// if deltaHeader offers bases.
func (m *Mirror) openUpstreamBlob(ctx context.Context, j *fetchJob, off int64, deltaHeader http.Header) (io.ReadCloser, int64, http.Header, error) {
	o, err := m.clientForJob(j, j.interest.IsAwaited())
	if err != nil {
		return nil, 0, nil, err
	}
	u := o.u
	if j.lastOffset.Swap(off) != off {
		j.restarts.Store(0)
	}
	if j.restarts.Load() >= maxRestarts {
		return nil, 0, nil, finalError{oci.ErrUnavailable.Because("%s interrupts the download of the blob, and cannot resume it", u.Host)}
	}
	offer, hasForeignBases, err := m.restrictBases(u, j.Repo, deltaHeader)
	if err != nil {
		return nil, 0, nil, err
	}
	if hasForeignBases {
		ctx = upstream.WithForeignBases(ctx)
	}
	if j.isOnlyForList() && !j.list.limits.PrefersDeltas && m.areBasesTooSmall(ctx, j, offer) {
		offer = keepOnlyEmptyBase(offer)
	}
	if j.isAdmitted {
		ctx = upstream.WithAdmission(ctx)
	}

	// A download that may have to yield needs its own connection. A delta may be smaller than the handshake.
	if !j.interest.IsAwaited() && j.Size-off > minUnsharedDownload && !offersLayers(offer) {
		ctx = upstream.WithOwnConnection(ctx)
	}
	ctx, window := outbound.WithWindow(ctx)

	stats := m.statsFor(u.Host)
	cause := j.statsCause()
	var size int64
	var header http.Header
	body, err := o.openUnlessSilent(upstream.WithRateLimitRetries(ctx, rateLimitWindow), func(ctx context.Context) (body io.ReadCloser, err error) {
		body, size, header, err = o.storage.Delta(ctx, j.Name, oci.Descriptor{Digest: j.Digest, Size: j.Size}, off, offer, func(skipped int64) {
			j.restarts.Add(1)
			stats.countReceived(cause, skipped, false)
		})
		return body, err
	})
	if !errors.Is(err, errNoToken) {
		o.recordResult(err)
	}
	if err != nil {
		return nil, 0, nil, markNarrowRefusal(err)
	}
	if size, err = m.checkBlobSize(ctx, u, j, size); err != nil {
		_ = body.Close()
		return nil, 0, nil, fmt.Errorf("size of a mirrored blob: %w", err)
	}
	adjustDeltaResponse(header, deltaHeader, offer)
	stats.countReceived(cause, 0, off == 0)

	download := queue.Download{Body: &countingBody{o.countPinnedBody(j, body), stats, cause}, Remaining: size - off, LimitBuffer: window.Limit}
	return o.limitBody(ctx, j, download, j.interest.IsAwaited), size, header, nil
}

// checkBlobSize returns the size of j's blob. announced is the size that the upstream reported, or
// -1 if it gave none. It must match the manifest's size, because disk space is reserved for it.
func (m *Mirror) checkBlobSize(ctx context.Context, u *upstreamConfig, j *fetchJob, announced int64) (int64, error) {
	size := j.Size
	if size == 0 { // the blob is empty, or the request names no size
		var err error
		if size, err = m.blobSizeFromMetadata(ctx, j.Repo, j.Digest); err != nil {
			return 0, err
		}
	}
	switch {
	case size < 0 && announced < 0:
		return 0, oci.ErrUnavailable.Because("%s does not say how large the blob is", u.Host)
	case size < 0:
		return announced, nil
	case announced >= 0 && announced != size:
		return 0, oci.ErrUnavailable.Because("%s sends %d bytes for a blob of %d", u.Host, announced, size)
	}
	return size, nil
}
