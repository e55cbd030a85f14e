package upstream

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// The pause after a 429 without Retry-After doubles from firstPause to maxPause. Amazon ECR
	// Public allows an anonymous client one pull a second.
	firstPause = time.Second
	maxPause   = 30 * time.Second
)

type retryWindowKey struct{}

// WithRateLimitRetries returns a context in which a request that meets a rate limit waits and is
// repeated, if its turn comes within window. Otherwise it fails at once with ErrTooManyRequests.
func WithRateLimitRetries(ctx context.Context, window time.Duration) context.Context {
	return context.WithValue(ctx, retryWindowKey{}, window)
}

// withDefaultRateLimitRetries is WithRateLimitRetries, unless ctx already has a window.
func withDefaultRateLimitRetries(ctx context.Context, window time.Duration) context.Context {
	if ctx.Value(retryWindowKey{}) != nil {
		return ctx
	}
	return WithRateLimitRetries(ctx, window)
}

// doWithRateLimitRetries sends q. After a 429 it backs off and retries, as long as the next attempt falls
// within the retry window in ctx. Without a window it makes one attempt.
func (r *Registry) doWithRateLimitRetries(ctx context.Context, q request) (*http.Response, error) {
	window, _ := ctx.Value(retryWindowKey{}).(time.Duration)
	deadline := time.Now().Add(window)
	class := q.method + " " + q.kind
	for {
		resp, retryAt, err := r.doInTurn(ctx, q, class)
		if retryAt.IsZero() || window == 0 || retryAt.After(deadline) {
			return resp, err
		}
		if !backoff.Sleep(ctx, time.Until(retryAt)) {
			return nil, err
		}
	}
}

// doUnlessPaused sends q unless its class of requests is paused after a 429. If the class is paused, or q
// hits a temporary rate limit, retryAt is the time for the next attempt. Otherwise retryAt is zero.
func (r *Registry) doUnlessPaused(ctx context.Context, q request, class string) (_ *http.Response, retryAt time.Time, _ error) {
	sentAt := time.Now()
	if until := r.pacer.admit(class, sentAt); !until.IsZero() {
		return nil, until, r.pausedError(until)
	}
	resp, err := r.doWithAuth(ctx, q)
	a, hasResponse := errors.AsType[*statusError](err)
	switch {
	case !hasResponse || !errors.Is(err, oci.ErrTooManyRequests):
		r.pacer.reset(class)
	case a.isPullLimit, a.isOtherHost && q.kind == "referrers": // Referrers has another source
	case !a.retryAt.IsZero():
		retryAt = a.retryAt
	default:
		retryAt = r.pacer.pause(class, sentAt, time.Now())
		err = r.pausedError(retryAt)
	}
	return resp, retryAt, err
}

func (r *Registry) pausedError(until time.Time) error {
	return oci.ErrTooManyRequests.Because("%s is rate-limiting or overloaded", r.cfg.Host).After(time.Until(until)).Wrap(&statusError{status: http.StatusTooManyRequests, retryAt: until})
}

// pacer backs off after a 429 that names no time. Registries limit each class of request, a method
// with a kind, on its own, so that blobs keep coming while manifests wait. The zero value is ready
// to use.
type pacer struct {
	mu      sync.Mutex
	byClass map[string]pause
}

// pause is the back-off of one class of request.
type pause struct {
	length    time.Duration
	until     time.Time
	doubledAt time.Time
}

// admit returns the zero time if a request of the class may be sent, and otherwise the end of the class's
// pause. The first request admitted after a pause restarts the pause, so that other requests wait for its
// result.
func (p *pacer) admit(class string, now time.Time) (until time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	current, isPaused := p.byClass[class]
	if now.Before(current.until) {
		return current.until
	}
	if isPaused {
		current.until = now.Add(current.length)
		p.byClass[class] = current
	}
	return time.Time{}
}

// pause pauses a class of requests after a 429, and returns the end of the pause. Each 429 doubles the pause,
// up to maxPause, unless its request was sent before the last doubling. Concurrent requests thus double it
// only once.
func (p *pacer) pause(class string, sentAt, now time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	current := p.byClass[class]
	if sentAt.After(current.doubledAt) {
		length := backoff.Exponential{First: firstPause, Max: maxPause}.Next(current.length)
		current = pause{length, now.Add(length), now}
	}
	if p.byClass == nil {
		p.byClass = map[string]pause{}
	}
	p.byClass[class] = current
	return current.until
}

func (p *pacer) reset(class string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.byClass, class)
}
