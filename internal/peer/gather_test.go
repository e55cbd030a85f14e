package peer

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestGatherAccountsForEveryMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := []string{"slow", "hanging", "down", "quick", "refusing"}
		isDown := func(name string) bool { return name == "down" }
		answers, silent := Gather(t.Context(), members, isDown, time.Minute, func(ctx context.Context, name string) (int, error) {
			switch name {
			case "slow":
				time.Sleep(time.Second)
			case "hanging":
				<-ctx.Done()
			case "down":
				t.Error("a member that is down was asked")
			case "refusing":
				return 0, ErrRefused
			}
			return len(name), ctx.Err()
		})
		if want := []Answer[string, int]{{"slow", 4}, {"quick", 5}}; !slices.Equal(answers, want) {
			t.Errorf("answers %v, want %v", answers, want)
		}
		want := []Silent[string]{{"hanging", context.DeadlineExceeded}, {"down", ErrDown}, {"refusing", ErrRefused}}
		if !slices.Equal(silent, want) {
			t.Errorf("silent %v, want %v", silent, want)
		}
	})
}

// The silent members come first, so they take their slots before the others.
func TestGatherWithSilentZone(t *testing.T) {
	const timeout, roundTrip = 2 * time.Second, 100 * time.Millisecond
	for _, tc := range []struct {
		silent, answering int
		want              time.Duration
	}{
		{100, 400, timeout},
		{maxConcurrentAsks, 1, timeout + roundTrip}, // the last member waits for a slot, and then has its own timeout
	} {
		synctest.Test(t, func(t *testing.T) {
			delays := slices.Concat(slices.Repeat([]time.Duration{time.Hour}, tc.silent), slices.Repeat([]time.Duration{roundTrip}, tc.answering))
			began := time.Now()
			silent := Broadcast(t.Context(), delays, nil, timeout, func(ctx context.Context, delay time.Duration) error {
				select {
				case <-ctx.Done():
				case <-time.After(delay):
				}
				return ctx.Err()
			})
			if took := time.Since(began); took != tc.want || len(silent) != tc.silent {
				t.Errorf("%d silent after %v, want %d after %v", len(silent), took, tc.silent, tc.want)
			}
		})
	}
}

func TestGatherWaitsForCancelledCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		silent := Broadcast(ctx, []string{"a", "b"}, nil, 0, func(ctx context.Context, _ string) error {
			<-ctx.Done()
			time.Sleep(time.Second)
			return ctx.Err()
		})
		if took := time.Since(began); took != time.Hour+time.Second || len(silent) != 2 {
			t.Errorf("%d silent after %v", len(silent), took)
		}
	})
}
