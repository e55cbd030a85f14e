package mirror

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestRetryPolicy(t *testing.T) {
	down, limited := error(oci.ErrUnavailable), error(oci.ErrTooManyRequests)
	for _, row := range []struct {
		name    string
		results []error // all are used, and the last one is returned
		took    time.Duration
	}{
		{"success", []error{nil}, 0},
		{"attempts run out", []error{down, down, down}, 3 * time.Minute},
		{"a permanent error", []error{down, io.EOF}, time.Minute},
		{"free errors, and the longest delay", []error{limited, limited, limited, down, down, nil}, (1 + 2 + 4 + 5 + 5) * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			policy := retryPolicy{attempts: 3, firstDelay: time.Minute, isRetryable: isUnavailable, isFree: isRateLimited}
			calls, began := 0, time.Now()
			err := policy.do(t.Context(), func() error { calls++; return row.results[calls-1] })
			if calls != len(row.results) || !errors.Is(err, row.results[calls-1]) || time.Since(began) != row.took {
				t.Errorf("%s: %d calls in %v: %v", row.name, calls, time.Since(began), err)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := (retryPolicy{attempts: 2, firstDelay: time.Hour}).do(ctx, func() error { return down }); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("after the deadline: %v", err)
		}
	})
}

func TestASyncTrustsRetryAfterOnceAndThenBacksOff(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "three refusals", func(m *loneMirror) {
		var arrivals []time.Time
		m.setHandler(func(w http.ResponseWriter, r *http.Request) {
			arrivals = append(arrivals, time.Now())
			if len(arrivals) <= 3 {
				w.Header().Set("Retry-After", "1")
				w.WriteHeader(http.StatusTooManyRequests)
			}
		})
		client := m.clientOf(mirroredRepo)

		m.check(newCopySession(client, client.u).callUpstream(m.t.Context(), client.registry.Ping))

		var waits []time.Duration
		for i := 1; i < len(arrivals); i++ {
			waits = append(waits, arrivals[i].Sub(arrivals[i-1]).Round(time.Second))
		}
		if want := []time.Duration{time.Second, 2 * m.Pause, 4 * m.Pause}; !slices.Equal(waits, want) {
			m.t.Errorf("after refusals with a Retry-After of 1 s, the request waited %v, want %v", waits, want)
		}
	})
}
