package mirror

import (
	"net/http"
	"path"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestOnlyAProbeOfAnExistingImageShowsThatTheReferrersAPIIsAbsent(t *testing.T) {
	t.Parallel()
	stored := digest.FromString("stored")
	for name, row := range map[string]struct {
		atUpstream digest.Digest
		status     int
		isAbsent   bool
	}{
		"the tag is unchanged": {stored, http.StatusOK, true},
		"the tag has moved":    {digest.FromString("next"), http.StatusOK, false},
		"the tag is gone":      {stored, http.StatusNotFound, false},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.setHandler(func(w http.ResponseWriter, r *http.Request) {
				if path.Base(path.Dir(r.URL.Path)) == "referrers" {
					http.NotFound(w, r)
					return
				}
				w.Header().Set("Content-Type", oci.TypeImage)
				w.Header().Set("Content-Length", "1")
				w.Header().Set("Docker-Content-Digest", row.atUpstream.String())
				w.WriteHeader(row.status)
			})
			client := m.clientOf(mirroredRepo)
			c := newTagCopier(newCopySession(client, client.u), "app", copyRule{isRun: true})

			_, _, err := c.resolveAtUpstream(m.t.Context(), "v", stored)

			if got := c.referrersAPI.isAbsent.Load(); got != row.isAbsent {
				m.t.Errorf("after a bare 404 for the stored image, the API counts as absent: %t, want %t (%v)", got, row.isAbsent, err)
			}
		})
	}
}
