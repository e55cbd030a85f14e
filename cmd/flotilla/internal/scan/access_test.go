package scan

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestMeshWithoutAccounts(t *testing.T) {
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	m := newFakeMesh(t)
	m.list.Open = true
	for _, account := range []string{"", "dummy"} {
		m.use("a" + account)
		j := m.newJob(fakeDriver{})
		j.account = account
		wantError(t, j.run(t.Context()), "<nil>")
		login, _ := os.ReadFile(filepath.Join(j.scanner.dir, loginFile))
		if !strings.Contains(string(login), base64.StdEncoding.EncodeToString([]byte("scanner:none"))) {
			t.Errorf("the scanner does not pull as the robot: %s", login)
		}
	}
	m.wantImages("a adummy")
	if m.content[m.history[1].Digest] != nil {
		t.Error("the superseded result remains")
	}
}

// failingMesh fails the requests whose path contains route.
type failingMesh struct {
	*fakeMesh
	route string
	err   error
}

func (m failingMesh) Do(r *http.Request) (*http.Response, error) {
	if strings.Contains(r.URL.Path, m.route) {
		return nil, m.err
	}
	return m.fakeMesh.Do(r)
}

func TestAdviceFitsTheFailure(t *testing.T) {
	denied := &client.Error{StatusCode: http.StatusForbidden, Code: oci.ErrDenied.Code}
	for _, row := range []struct {
		account, route string
		err            error
		want           string
	}{
		{"", "/scan-targets", &client.Error{StatusCode: http.StatusUnauthorized}, "needs its robot"},
		{"scanner", "/file", denied, "cannot read the earlier result"},
		{"scanner", "/file", errors.New("no route"), "cannot read the earlier result"},
		{"scanner", "/file", &client.Error{StatusCode: http.StatusServiceUnavailable}, "cannot read the earlier result"},
		{"scanner", "/file", &client.Error{StatusCode: http.StatusNotFound, Code: oci.ErrBlobUnknown.Code}, "--reset"},
		{"scanner", "/uploads", denied, "leave it out"},
		{"scanner", "/v2/scans/manifests", denied, "leave it out"},
	} {
		m := newFakeMesh(t, "a")
		m.mustScan(fakeDriver{})
		m.use("a", "new") // so that the run has something to save
		j := m.newJob(fakeDriver{})
		j.account = row.account
		j.client = client.New(client.Config{Server: "https://mesh.test", HTTPClient: failingMesh{m, row.route, row.err}})
		got := fmt.Sprint(j.run(t.Context()))
		if !strings.Contains(got, row.want) || strings.Contains(got, "--reset") != (row.want == "--reset") {
			t.Errorf("%+v: got %s", row, got)
		}
	}
}

func TestForeseenRefusalPreventsScanAndSave(t *testing.T) {
	m := newFakeMesh(t, "a")
	m.list.Refusal = "tag latest is immutable"
	err := m.newJob(nil).run(t.Context())
	wantError(t, err, m.list.Refusal)
	wantError(t, err, `"*/*/**"`)
	if len(m.history) > 0 {
		t.Error("a result was saved")
	}
	advised, _ := oci.ParsePattern("*/*/**")
	for repo, want := range map[string]bool{"scans": false, "a/b": true, "a/b/c": true} {
		if advised.Match(oci.Components(repo)) != want {
			t.Errorf("the advised pattern matches %s: want %t", repo, want)
		}
	}
}
