package mirror

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// longRetryAttempts is the number of attempts at background work that no client waits for.
// With the default delays they take about an hour.
const longRetryAttempts = 20

// retryPolicy repeats a failed operation with exponential back-off.
type retryPolicy struct {
	attempts   int
	firstDelay time.Duration // doubles after each wait, up to maxBackoff
	// isRetryable selects the errors that are worth another attempt; nil selects all.
	isRetryable func(error) bool
	// isFree selects errors that are always retried and do not use up an attempt; nil selects none.
	isFree func(error) bool
	// wait pauses after the failure err; nil means sleep.
	wait func(ctx context.Context, delay time.Duration, err error) error
}

// do calls op until it succeeds, fails permanently, or ctx ends. It returns the last error of op,
// or the cause of ctx.
func (p retryPolicy) do(ctx context.Context, op func() error) error {
	delays := backoff.Exponential{First: p.firstDelay, Max: maxBackoff}
	for attempt, delay := 1, delays.First; ; delay = delays.Next(delay) {
		err := op()
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case p.isFree != nil && p.isFree(err):
		case attempt == p.attempts || (p.isRetryable != nil && !p.isRetryable(err)):
			return err
		default:
			attempt++
		}
		if p.wait != nil {
			err = p.wait(ctx, delay, err)
		} else {
			err = sleep(ctx, delay)
		}
		if err != nil {
			return err
		}
	}
}

// sleep waits for d, and returns the cause of ctx if that ends first.
func sleep(ctx context.Context, d time.Duration) error {
	if !backoff.Sleep(ctx, d) {
		return context.Cause(ctx)
	}
	return nil
}

// retryAndLog retries background work for about an hour, and logs each failure with message and attrs.
func (m *Mirror) retryAndLog(ctx context.Context, message string, op func() error, attrs ...any) {
	attempt := 0
	_ = retryPolicy{attempts: longRetryAttempts, firstDelay: m.Pause}.do(ctx, func() error { // the error is logged
		err := op()
		attempt++
		if err != nil && ctx.Err() == nil {
			m.Log.With(attrs...).Info(message, "error", err, "retrying", attempt < longRetryAttempts)
		}
		return err
	})
}
