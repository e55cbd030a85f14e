package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// copyLimits limits all transfers from one upstream at one node, so that background copies neither
// delay clients nor need much memory, however many tags there are. Each channel is a semaphore.
type copyLimits struct {
	queue queue.Queue
	pulls chan struct{} // manifest downloads that count against the registry's pull limit
	blobs chan struct{} // blobs being copied by any node
}

// maxRequestedBlobs bounds the connections to the fetchers, whose own queues decide when a blob is downloaded.
const maxRequestedBlobs = 2 * queue.MaxTransfers

func newCopyLimits() *copyLimits {
	return &copyLimits{
		pulls: make(chan struct{}, 1),
		blobs: make(chan struct{}, maxRequestedBlobs),
	}
}

// admitBackgroundBlob waits until a blob that no client waits for may be downloaded; see queue.Request.
func (l *copyLimits) admitBackgroundBlob(ctx context.Context, size int64, hasUsedLink func() bool) (release func(), err error) {
	return l.queue.Admit(ctx, queue.Request{Priority: queue.Background, Kind: queue.Blob, Size: size, HasUsedLink: hasUsedLink})
}

// limitsByUpstream holds the copyLimits of each upstream. The zero value is ready to use.
type limitsByUpstream struct {
	mu     sync.Mutex
	limits map[string]*copyLimits // by the upstream's folder
}

// limitsFor returns the limits that all background copies from one upstream share on this node.
func (s *limitsByUpstream) limitsFor(folder string) *copyLimits {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.limits == nil {
		s.limits = map[string]*copyLimits{}
	}
	if s.limits[folder] == nil {
		s.limits[folder] = newCopyLimits()
	}
	return s.limits[folder]
}

// acquireSlot waits for a slot of the semaphore, and returns the function that frees it.
func acquireSlot(ctx context.Context, semaphore chan struct{}) (release func(), err error) {
	select {
	case semaphore <- struct{}{}:
		return func() { <-semaphore }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

const (
	upstreamAttempts = 3 // for a request to the upstream, and for the copy of a blob
	metadataAttempts = 5 // for a read or write of the metadata; they outlast an election

	maxUnansweredRequests = 5   // in a row, after which the upstream counts as unreachable
	maxErrorSummary       = 300 // bytes

	// defaultPullWindow is assumed if a registry does not state the period of its pull limit.
	// It is Docker Hub's.
	defaultPullWindow = 6 * time.Hour
	// pullLimitPollPauses is the interval between checks of an exhausted pull limit, as a
	// multiple of Config.Pause: a minute by default.
	pullLimitPollPauses = 12
)

// copySession paces the requests of one sync run, or of the copy of one moved tag. It runs at
// the upstream's coordinator, retries failures, and honours the upstream's back-off and pull limit.
type copySession struct {
	m      *Mirror
	u      *upstreamConfig
	client *upstreamClient
	limits *copyLimits

	// checkCurrent returns an error once the work is no longer wanted. It is called before each
	// request, blob copy and metadata operation, and reads only local state.
	checkCurrent func() error
	// abort is called with the last error when the upstream counts as unreachable.
	abort func(error)
	// lookup is how the session's requests wait in the upstream's queue.
	lookup queue.Request

	mu         sync.Mutex // guards the fields below
	waiting    int        // goroutines in waitWithReason
	waitReason string     // of the goroutine that began to wait last
	unanswered int        // consecutive requests that failed with ErrUnavailable

	answers   atomic.Int64  // counts the requests that were answered
	retryTurn chan struct{} // a semaphore for the one request that is retried after a rate limit
}

func newCopySession(client *upstreamClient, u *upstreamConfig) *copySession {
	s := &copySession{m: client.m, u: u, client: client, limits: client.limits, abort: func(error) {}}
	s.checkCurrent = s.checkStillOnline
	s.lookup.Priority = queue.Background
	s.retryTurn = make(chan struct{}, 1)
	return s
}

// checkStillOnline returns upstreams.ErrChanged once the upstream is offline or removed. Clients may
// then push, and a copy that went on would replace their tags.
func (s *copySession) checkStillOnline() error {
	if u := s.m.upstreams.Current().ByFolder(s.u.Folder); u == nil || !u.IsOnline() {
		return upstreams.ErrChanged
	}
	return nil
}

func isUnavailable(err error) bool { return errors.Is(err, oci.ErrUnavailable) }
func isRateLimited(err error) bool { return errors.Is(err, oci.ErrTooManyRequests) }

// retry calls op, and retries it with back-off as policy allows. The reason for each wait appears in the
// status of the sync.
func (s *copySession) retry(ctx context.Context, policy retryPolicy, op func() error) error {
	policy.firstDelay = s.m.Pause
	hasTurn := false
	hasTrustedRetryAfter := false
	defer func() {
		if hasTurn {
			<-s.retryTurn
		}
	}()
	policy.wait = func(ctx context.Context, delay time.Duration, err error) error {
		// One request at a time waits out a rate limit, and the others follow it at once. If each backed off by
		// itself, most would sleep for minutes after the limit had ended.
		if isRateLimited(err) && policy.isFree != nil && !hasTurn {
			isFirst := len(s.retryTurn) == 0
			if _, err := acquireSlot(ctx, s.retryTurn); err != nil {
				return err
			}
			hasTurn = true
			if !isFirst {
				return nil
			}
		}

		// The first wait is no longer than the upstream has asked for. If it refuses again, its word is not enough.
		asked := time.Until(s.client.registry.Budget().Until)
		if isRateLimited(err) && hasTurn && asked > 0 && !hasTrustedRetryAfter {
			hasTrustedRetryAfter = true
			delay = min(delay, asked)
		}
		if isRateLimited(err) {
			return s.waitWithReason(ctx, delay, s.u.Host+" is rate-limiting or overloaded")
		}
		return s.waitWithReason(ctx, delay, SummarizeError(err))
	}
	return policy.do(ctx, func() error {
		if err := s.checkCurrent(); err != nil {
			return err
		}
		return op()
	})
}

// callUpstream sends a request to the registry within the limits for background work. It retries
// if there is no answer, and for as long as the registry answers 429.
func (s *copySession) callUpstream(ctx context.Context, request func(context.Context) error) error {
	return s.callUpstreamWith(ctx, upstreamRetries(), request)
}

func upstreamRetries() retryPolicy {
	return retryPolicy{attempts: upstreamAttempts, isRetryable: isUnavailable, isFree: isRateLimited}
}

// callUpstreamWith is callUpstream with the given retries.
func (s *copySession) callUpstreamWith(ctx context.Context, policy retryPolicy, request func(context.Context) error) error {
	answersAtFailure := int64(-1) // s.answers when the first attempt had ended
	err := s.retry(ctx, policy, func() error {
		if err := s.waitForBackoff(ctx); err != nil {
			return err
		}
		release, err := s.limits.queue.Admit(ctx, s.lookup)
		if err != nil {
			return err
		}
		defer release()
		if err = request(upstream.WithAdmission(ctx)); ctx.Err() == nil {
			s.client.recordBackgroundResult(err)
		}
		if answersAtFailure < 0 {
			answersAtFailure = s.answers.Load()
		}
		return err
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	// Requests for a few broken images all end last, after their retries. They are not in a row if others were answered meanwhile.
	if !isUnavailable(err) || s.answers.Load() == answersAtFailure {
		s.abortIfTooManyUnanswered(err)
	}
	return err
}

// callMetadata retries op while the mesh is unavailable, as during an election.
func (s *copySession) callMetadata(ctx context.Context, op func() error) error {
	return s.retry(ctx, retryPolicy{attempts: metadataAttempts, isRetryable: isUnavailable}, op)
}

// waitForBackoff waits while the registry has asked for a pause, or has just failed to answer.
func (s *copySession) waitForBackoff(ctx context.Context) error {
	for {
		left := time.Until(s.client.registry.Budget().Until)
		why := s.u.Host + " is rate-limiting or overloaded"
		if err := s.client.backoffError(); left <= 0 && err != nil {
			left, why = s.client.staleResultTTL(), SummarizeError(err)
		}
		if left <= 0 {
			return nil
		}
		if err := s.waitWithReason(ctx, left, why); err != nil {
			return err
		}
	}
}

// abortIfTooManyUnanswered records the result of a request, and aborts the session once maxUnansweredRequests
// consecutive requests have had no answer.
func (s *copySession) abortIfTooManyUnanswered(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !isUnavailable(err) {
		s.unanswered = 0
		s.answers.Add(1)
		return
	}
	s.unanswered++
	if s.unanswered >= maxUnansweredRequests {
		s.abort(err)
	}
}

// waitWithReason sleeps for d, during which CurrentWait returns why.
func (s *copySession) waitWithReason(ctx context.Context, d time.Duration, why string) error {
	s.mu.Lock()
	s.waiting++
	s.waitReason = why
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		s.waiting--
		s.mu.Unlock()
	}()
	return sleep(ctx, d)
}

// CurrentWait reports whether any goroutine of the session is waiting, and why.
func (s *copySession) CurrentWait() (why string, isWaiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == 0 && time.Now().Before(s.client.registry.Budget().Until) { // the client waits between the pages of a list
		return s.u.Host + " is rate-limiting or overloaded", true
	}
	return s.waitReason, s.waiting > 0
}

// isPullBudgetReserved reports whether less than a tenth of the registry's pull limit is left. That
// part is reserved for clients.
func (o *upstreamClient) isPullBudgetReserved() bool {
	b := o.registry.Budget()
	return !b.Told.IsZero() && b.Remaining*10 < b.Limit && time.Since(b.Told) < cmp.Or(b.Window, defaultPullWindow)
}

// waitForPullBudget waits while the rest of the upstream's pull limit is reserved for clients. It refreshes
// the remaining count with HEAD requests, which do not count as pulls.
func (s *copySession) waitForPullBudget(ctx context.Context, upstreamRepo, reference string) error {
	for {
		if !s.client.isPullBudgetReserved() {
			return nil
		}
		b := s.client.registry.Budget()
		why := fmt.Sprintf("%s allows %d more pulls of %d: the last tenth is reserved for clients", s.u.Host, b.Remaining, b.Limit)
		if err := s.waitWithReason(ctx, pullLimitPollPauses*s.m.Pause, why); err != nil {
			return err
		}
		if err := s.headManifest(ctx, upstreamRepo, reference); err != nil {
			return err
		}
	}
}

// headManifest returns nil if the upstream has the manifest.
func (s *copySession) headManifest(ctx context.Context, upstreamRepo, reference string) error {
	return s.callUpstream(ctx, func(ctx context.Context) error {
		_, err := s.client.registry.Head(ctx, upstreamRepo, reference)
		return err
	})
}

// SummarizeError returns the text of err for a status: without internal causes, and of bounded length.
func SummarizeError(err error) string {
	text := err.Error()
	if known := (*oci.Error)(nil); errors.As(err, &known) {
		text = known.Message
	}
	return strings.ToValidUTF8(text[:min(len(text), maxErrorSummary)], "")
}
