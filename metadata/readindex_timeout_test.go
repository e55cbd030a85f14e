package metadata

import (
	"testing"
	"time"
)

func TestStaleReadTimeout(t *testing.T) {
	const near, far = time.Second, 4 * time.Second
	for _, c := range []struct {
		name                   string
		limit, lastRound, want time.Duration
	}{
		{"one zone", near, time.Millisecond, near},
		{"datacenters", far, 60 * time.Millisecond, 3 * time.Second},
		{"continents", far, 400 * time.Millisecond, 3200 * time.Millisecond},
		{"satellite", far, 600 * time.Millisecond, far},
	} {
		if got := staleReadTimeout(c.limit, near, c.lastRound); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
