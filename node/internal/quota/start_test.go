package quota

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestCountIsDueAtTheStartAndForANewQuota(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		wantDue := func(when string, want bool) {
			t.Helper()
			isDue := len(f.CountDue()) > 0
			if isDue {
				<-f.CountDue()
			}
			if isDue != want {
				t.Errorf("%s, a count is due: %v, want %v", when, isDue, want)
			}
		}

		wantDue("at the start", true)
		f.setQuota(100_000, "team/**")
		wantDue("after a new quota", true)
		f.setQuota(200_000, "team/**")
		wantDue("after a new limit", false)
	})
}
