package settings

import (
	"regexp"
	"testing"
	"time"
)

func TestDurationsWithDays(t *testing.T) {
	t.Parallel()
	schema := regexp.MustCompile(durationPattern)
	for text, hours := range map[string]time.Duration{"0": 0, "12h": 12, "30d": 720, "1.5d": 36, "1d12h": 36, "65535d": 65535 * 24} {
		if got, err := ParseDuration(text); err != nil || got != hours*time.Hour || !schema.MatchString(text) {
			t.Errorf("%s: %v, %v; the schema accepts it: %t", text, got, err, schema.MatchString(text))
		}
	}
	for _, text := range []string{"", "d", "1d12", "12h1d", "1d1d", "-1d", "999999d"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q is accepted as %v", text, got)
		}
	}
}

func TestFormattedDurationIsParsedAsItself(t *testing.T) {
	for d, want := range map[time.Duration]string{0: "0s", 24 * time.Hour: "1d", 24*time.Hour + 1: "24h0m0.000000001s", 36 * time.Hour: "36h0m0s", -24 * time.Hour: "-24h0m0s"} {
		got := FormatDuration(d)
		if parsed, err := ParseDuration(got); got != want || parsed != d || err != nil {
			t.Errorf("%v is formatted as %s, which parses as %v, %v; want %s", d, got, parsed, err, want)
		}
	}
}
