package node

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/health"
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

func TestHeadlineOfClocksThatBreakLogins(t *testing.T) {
	sources := slices.DeleteFunc(new(Node).statusFeature().warnings, func(s health.Source) bool { return s.Code != health.ClockSkew })
	for _, row := range []struct {
		second, third time.Duration
		isCritical    bool
	}{
		{0, 4 * time.Minute, false},
		{0, time.Hour, true},
		{0, -time.Hour, true},
		{-3 * time.Minute, 3 * time.Minute, true},
	} {
		s := Status{Members: []MemberStatus{{Name: "n1"}, {Name: "n2", ClockAhead: row.second}, {Name: "n3", ClockAhead: row.third}}}
		warnings := health.Collect(t.Context(), s, nil, sources, nil)
		hasHeadline := describeUncountedFailures(warnings, true) != ""
		if hasHeadline != row.isCritical || describeUncountedFailures(warnings, false) != "" {
			t.Errorf("%+v: %+v", row, warnings)
		}
	}
}
