package backoff

import (
	"testing"
	"time"
)

func TestExponential(t *testing.T) {
	for e, delays := range map[Exponential][]time.Duration{
		{First: 3, Max: 20}:              {3, 6, 12, 20, 20},
		{First: 4, Max: 12, Factor: 1.5}: {4, 6, 9, 12, 12},
		{First: 9, Max: 5}:               {5, 5},
	} {
		var last time.Duration
		for i, want := range delays {
			last = e.Next(last)
			if last != want {
				t.Errorf("%+v: delay %d is %d, want %d", e, i, last, want)
			}
		}
	}
}
