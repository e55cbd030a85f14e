package e2e

import (
	"net/http"
	"testing"
)

// wantProxiedPush starts an upload as a client behind a proxy would, and checks the status.
func (r *registry) wantProxiedPush(status int) {
	r.t.Helper()
	request, err := http.NewRequestWithContext(r.t.Context(), http.MethodPost, "http://"+r.addr+"/v2/app/blobs/uploads/", nil)
	if err != nil {
		r.t.Fatal(err)
	}
	request.Header.Set("X-Forwarded-For", "192.0.2.7")

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		r.t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != status {
		r.t.Errorf("a push from another machine got %s, want %d", response.Status, status)
	}
}

func TestSettingOpen(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.wantProxiedPush(http.StatusUnauthorized)
	r.no("settings set open yes", "must be true or false")

	r.ok("settings set open --secret-file "+r.secret, "the mesh is open")
	r.ok("settings", "open           true")
	r.wantProxiedPush(http.StatusAccepted)

	r.ok("settings set open false --secret-file "+r.secret, "the mesh is not open")
	r.wantProxiedPush(http.StatusUnauthorized)
}

func TestFlagOpen(t *testing.T) {
	t.Parallel()
	r := newRegistry(t, "--open")
	r.wantProxiedPush(http.StatusAccepted)
}
