package e2e

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestSitesResumeWithoutAPreviewButNeverInADryRun(t *testing.T) {
	t.Parallel()
	for flags, wantResumes := range map[string]int32{"": 1, " --dry-run": 0} {
		var resumes atomic.Int32
		out, err := runAgainst(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			resumes.Add(1)
			_ = json.NewEncoder(w).Encode(admin.SitesChanged{Sites: 2, Everywhere: true})
		}, "edge resume shop-*"+flags)
		if resumes.Load() != wantResumes || (err == nil) != strings.Contains(out, "resumed 2 sites") || (err == nil) != (wantResumes == 1) {
			t.Errorf("with %q: %d resumes, %v\n%s", flags, resumes.Load(), err, out)
		}
	}
}
