package fleetcmd

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestRecheckWaitsBrieflyForASlowUpstream(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		wait, answersAfter time.Duration
		isStale            bool
		takesAtMost        time.Duration
	}{
		"a quick upstream":          {time.Hour, 0, false, 0},
		"a slow upstream":           {time.Hour, 3 * time.Second, false, 4 * time.Second},
		"an outage":                 {time.Hour, time.Hour, true, recheckTimeout},
		"an outage in a short wait": {time.Second, time.Hour, true, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			state, err := recheckTag(t.Context(), row.wait, func() (tagState, error) {
				return tagState{upstream: admin.UpstreamTag{IsStale: time.Since(began) < row.answersAfter}}, nil
			})

			if took := time.Since(began); err != nil || state.upstream.IsStale != row.isStale || took > row.takesAtMost {
				t.Errorf("%s: %+v, %v after %s; want stale: %t within %s", name, state, err, took, row.isStale, row.takesAtMost)
			}
		})
	}
}

func TestRecheckDoesNotWaitForAWrongAddress(t *testing.T) {
	t.Parallel()
	refused := errors.New("connection refused")
	_, err := recheckTag(t.Context(), time.Hour, func() (tagState, error) { return tagState{}, refused })
	if !errors.Is(err, refused) {
		t.Errorf("the check ends with %v, want %v", err, refused)
	}
}
