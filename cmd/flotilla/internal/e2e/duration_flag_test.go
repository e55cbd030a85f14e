package e2e

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func TestExpiresInDays(t *testing.T) {
	t.Parallel()
	for text, hours := range map[string]time.Duration{"90d": 2160, "12h": 12, "1.5d": 36, "1d12h": 36, "1d5": 0, "90": 0, "d": 0, "-1d": 0, "999999d": 0} {
		var d cli.DayDuration
		if err := d.Set(text); time.Duration(d) != hours*time.Hour || (err != nil) != (hours == 0) {
			t.Errorf("%s: %s, %v", text, &d, err)
		}
	}
	r := newRegistry(t)
	r.ok("robot add ci --expires 90d --secret-file " + r.secret)
	r.ok("robot rotate ci --expires 30d --secret-file " + r.secret)
}
