package upstream

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

type admittedKey struct{}

// WithAdmission returns a context whose requests do not wait in Config.Queue, because the caller has had its turn there.
// Background work does that, so that it uses no file or timeout while it waits, and no client joins it in the queue.
func WithAdmission(ctx context.Context) context.Context {
	return context.WithValue(ctx, admittedKey{}, true)
}

// doInTurn is doUnlessPaused, once the queue admits q. The turn lasts until the response body is closed. A rate limit
// is checked after the wait, because it may have begun since.
func (r *Registry) doInTurn(ctx context.Context, q request, class string) (_ *http.Response, retryAt time.Time, err error) {
	release := func() {}
	if ctx.Value(admittedKey{}) == nil {
		if release, err = r.cfg.Queue.Admit(ctx, q.transfer); err != nil {
			return nil, retryAt, r.unreachableError(err)
		}
	}

	resp, retryAt, err := r.doUnlessPaused(ctx, q, class)

	// A small registry, or a proxy that limits connections, shows its overload with a 503 or by dropping them.
	if errors.Is(err, oci.ErrTooManyRequests) || (IsSilent(err) && ctx.Err() == nil) {
		r.cfg.Queue.BackOff()
	}
	if err != nil {
		release()
		return nil, retryAt, err
	}

	resp.Body = &releasingBody{resp.Body, release}
	return resp, retryAt, nil
}
