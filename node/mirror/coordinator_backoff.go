package mirror

import (
	"context"
	"errors"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// recordResult records the result of a request to the upstream, and updates the back-off.
func (o *upstreamClient) recordResult(err error) {
	o.logNarrowRefusal(err)
	o.updateBackoff(err, upstream.IsSilent(err), false)
}

// updateBackoff records err as the last result. It starts or doubles the back-off if isDown, and
// ends it otherwise. Callers set isDown only if the whole upstream is failing, so that one broken
// image does not block the others.
func (o *upstreamClient) updateBackoff(err error, isDown, isOnlySlow bool) {
	if errors.Is(err, context.Canceled) {
		return // the caller gave up, which says nothing about the upstream
	}
	if isDown {
		o.startProbing(true)
	} else if !isUnavailable(err) { // the coordinator may have failed to get a token
		o.silence.recordAnswer()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	o.lastErr = err
	o.lastResultAt = now
	o.isOnlySlow = isOnlySlow && (o.isOnlySlow || now.After(o.backoffUntil))
	switch {
	case !isDown:
		o.backoff = 0
		o.backoffUntil = time.Time{}
	case now.After(o.backoffUntil):
		o.backoff = backoff.Exponential{First: o.m.Pause, Max: maxBackoff}.Next(o.backoff)
		o.backoffUntil = now.Add(o.backoff)
	}
}

// backoffError returns the upstream's last error during a back-off or while its probes time out, and nil
// otherwise. A back-off caused only by slow responses does not count.
func (o *upstreamClient) backoffError() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.isOnlySlow {
		return o.silence.checkAnswering()
	}
	return o.lastErrorInBackoffLocked()
}

// slowOrBackoffError is like backoffError, but also returns an error while the upstream is only slow.
func (o *upstreamClient) slowOrBackoffError() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.lastErrorInBackoffLocked()
}

func (o *upstreamClient) lastErrorInBackoffLocked() error {
	wait := time.Until(o.backoffUntil)
	if err := o.silence.checkAnswering(); err != nil || wait <= 0 {
		return err
	}
	if known := (*oci.Error)(nil); errors.As(o.lastErr, &known) {
		return known.After(wait)
	}
	return o.lastErr
}

// staleResultTTL returns how long a result that the upstream did not confirm may be cached: until
// the back-off ends, and at least Config.Pause.
func (o *upstreamClient) staleResultTTL() time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return max(o.m.Pause, time.Until(o.backoffUntil))
}
