package linkqueue

import (
	"testing"
	"time"
)

// TestMeter: the rate is that of the last seconds, whatever came before.
func TestMeter(t *testing.T) {
	var m Meter
	now := time.Now()
	for _, step := range []struct {
		rate, seconds int
		want          int64
	}{{0, 1, 0}, {1000, 3, 1000}, {1000, 600, 1000}, {4000, meterSeconds, 4000}, {0, 60, 0}, {500, 2, 500}} {
		for range 10 * step.seconds {
			if step.rate > 0 {
				m.Add(step.rate/10, now)
			}
			now = now.Add(time.Second / 10)
			m.Rate(now) // a look changes nothing
		}
		if got := m.Rate(now); got != step.want {
			t.Errorf("after %d s at %d bytes a second: %d", step.seconds, step.rate, got)
		}
	}
}
