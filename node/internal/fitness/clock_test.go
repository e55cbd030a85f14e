package fitness

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClocksAreComparedAtFirstAndWhileTheyDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var watch ClockWatch
		for _, row := range []struct {
			name           string
			wait           time.Duration
			isSkewed, want bool
		}{
			{name: "the first time", want: true},
			{name: "the clocks agree", wait: time.Hour},
			{name: "the clocks differ", isSkewed: true, want: true},
			{name: "within the interval", wait: 15*time.Second - 1, isSkewed: true},
			{name: "after the interval", wait: 1, isSkewed: true, want: true},
		} {
			time.Sleep(row.wait)
			if got := watch.ClaimComparison(row.isSkewed); got != row.want {
				t.Errorf("%s: got %t", row.name, got)
			}
		}
	})
}

func TestClocksAreComparedAfterAStepInEitherDirection(t *testing.T) {
	const limit = 10 * time.Second
	for step, want := range map[time.Duration]bool{-limit: true, 1 - limit: false, 0: false, limit - 1: false, limit: true} {
		if got := isComparisonDue(time.Second, time.Second+step, false); got != want {
			t.Errorf("a step of %v: got %t", step, got)
		}
	}
}
