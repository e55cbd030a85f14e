package node

import (
	"slices"
	"testing"
	"time"
)

// TestWrongClocks: a clock is named from when on logins fail.
func TestWrongClocks(t *testing.T) {
	for _, row := range []struct {
		ahead time.Duration
		want  []string
	}{
		{59 * time.Second, nil},
		{-30 * time.Second, nil},
		{90 * time.Second, []string{"the clock of n3 is 1m30s ahead: set it by NTP; logins fail at a difference of 5 minutes"}},
		{-24 * time.Hour, []string{"the clock of n3 is 24h0m0s behind: set it by NTP; logins fail at a difference of 5 minutes"}},
	} {
		s := Status{Members: []MemberStatus{{Name: "n1"}, {Name: "n3", ClockAhead: row.ahead}}}
		if got := clockSkewWarnings(s); !slices.Equal(got, row.want) {
			t.Errorf("%v: %q, want %q", row.ahead, got, row.want)
		}
	}
}
