package edge

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// A site whose pods change all the time sends what its allowance covers, and otherwise only the hash.
func TestChangingUseKeepsToItsRate(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
		const period = 48 * time.Hour
		u := useReporter{site: NewSite(SiteConfig{})}
		for i := range 100 {
			u.current.Images = append(u.current.Images, sitelist.UsedImage{Repo: "pos/till", Digest: digest.FromString(fmt.Sprint(i))})
		}
		sent := 0
		for began := time.Now(); time.Since(began) < period; time.Sleep(time.Minute) {
			u.recordResponse(sitelist.Use{}, sitelist.ReportResponse{WantsUse: true})
			if next := u.takeNext(); len(next.Images) > 0 {
				encoded, _ := json.Marshal(next)
				sent += len(encoded)
			}
		}
		if rate := float64(8*(sent-useBurstBytes)) / period.Seconds(); rate < 15 || rate > 24 {
			t.Errorf("the lists take %.0f bit/s", rate)
		}
	})
}
