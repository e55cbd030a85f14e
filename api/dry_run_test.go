package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestFormsOfDryRun deletes a tag, which has no dry run. Each form must either be refused, or be no request for one.
func TestFormsOfDryRun(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const admin, registry = "/flotilla/v1/tags?repo=app&ref=v1", "/v2/app/manifests/v1"
		n := newNode(t, nil)
		for _, row := range []struct {
			path, body string
			isDryRun   bool
		}{
			{admin + "&dry-run", "", true},
			{admin + "&dry-run=true", "", true},
			{admin + "&dryRun=All", "", true},
			{admin + "&DRY_RUN=1", "", true},
			{admin + "&dry%2Drun=1", "", true},
			{admin + "&dry-run=false&dry-run=true", "", true},
			{admin + "&dry-run=100%", "", true},
			{admin + "&dry-run%=1", "", true},
			{admin + "&a=b;dry-run=1", "", true},
			{admin + "&a=b?dry-run=1", "", true},
			{registry + "?dry-run=true", "", true},
			{"/flotilla/v1/dry-run/tags?repo=app&ref=v1", "", true},
			{admin, `{"dryRun": true}`, true},
			{admin, `{"dryRun": ["All"]}`, true},
			{admin, `{"dry_run": true`, true},
			{admin, "dry-run=true", true},
			{admin, `[{"dryRun": true}]`, true},
			{admin, `{"options": {"dryRun": true}}`, true},
			{admin, `"{\"dryRun\": true}"`, true},
			{admin, "--x\r\nContent-Disposition: form-data; name=\"dry-run\"\r\n\r\ntrue\r\n--x--", true},
			{admin, "dry-run=now", true},
			{registry + "?dryRun=All", "", true},

			{admin + "&dry-run=false", "", false},
			{admin + "&dry-run=%6Eo", "", false},
			{registry + "?dryRun=false", "", false},
			{registry + "?reason=dry-run", "", false},
		} {
			n.pushImage(t, "app", "image", "v1")
			got := n.do(t, http.MethodDelete, row.path, nil, row.body)
			isKept := n.do(t, http.MethodHead, registry, nil, nil).status == http.StatusOK

			isRefused := got.status == http.StatusBadRequest && strings.Contains(got.body, "nothing was changed")
			if isKept != row.isDryRun || isRefused != row.isDryRun {
				t.Errorf("DELETE %s with the body %q: %d %s, and the tag is kept: %t; want it kept: %t", row.path, row.body, got.status, got.body, isKept, row.isDryRun)
			}
		}

		n.pushImage(t, "app", "image", "v1")
		n.do(t, http.MethodDelete, registry, head{"X-Dry-Run": "true"}, nil).want(t, http.StatusBadRequest, nil)
		n.do(t, http.MethodDelete, registry, head{"X-Dry-Run": "false"}, nil).want(t, http.StatusAccepted, nil)

		n.do(t, http.MethodGet, "/v2/?dry-run=true", nil, nil).want(t, http.StatusOK, nil)
		n.do(t, http.MethodOptions, registry+"?dry-run=true", nil, nil).want(t, http.StatusOK, nil)
	})
}

func TestRequestOfOwnMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		n.pushImage(t, "app", "image", "v1")
		own := n.catalog.Cluster().ID

		for _, path := range []string{"/v2/", "/v2/_catalog", "/v2/app/tags/list", "/v2/app/manifests/v1", "/v2/absent/manifests/v1", "/service/token"} {
			for passed, isOwn := range map[string]bool{own: true, "site, " + own: true, own + ", other": false, "other": false, "": false} {
				got := n.do(t, http.MethodGet, path, head{oci.PassedHeader: passed}, nil)
				isRefused := got.status == http.StatusConflict
				if isRefused != isOwn || (got.header.Get(oci.OwnMeshHeader) != "") != isOwn {
					t.Errorf("GET %s through the meshes %q: %d %v, want a refusal: %t", path, passed, got.status, got.header, isOwn)
				}
			}
		}
	})
}
