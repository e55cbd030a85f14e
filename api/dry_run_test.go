package api_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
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
			{registry, `{"dryRun": true}`, true},

			{admin + "&dry-run=false", "", false},
			{admin + "&dry-run=%6Eo", "", false},
			{admin + "&reason=dry-run", "", false},
			{admin, `{"dryRun": false}`, false},
			{admin, `{"dryRun": "no"}`, false},
			{admin, `{"dryRun": null}`, false},
			{admin, `{"dryRun": []}`, false},
			{admin, `{"reason": "dry-run"}`, false},
			{admin, "dry-run=false", false},
			{admin, `{"options": {"dryRun": false}}`, false},
			{registry, `{"dryRun": false}`, false},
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

func TestWarningsOfIgnoredInput(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const promotion = `{"from": "app", "image": "v1", "repository": "copy", "tag": "v1"%s}`
		withField := func(field string) string { return strings.Replace(promotion, "%s", field, 1) }

		n := newNode(t, nil)
		for _, row := range []struct {
			request, body    string
			status           int
			inBody, inHeader string
		}{
			{"GET /flotilla/v1/images?repo=app&n=1&ns=", "", 200, "", ""},
			{"GET /flotilla/v1/images?repos=app", "", 200, `parameter "repos" was ignored; the parameters are last, n, repo`, ""},
			{"GET /flotilla/v1/images?dry-run=1", "", 200, `parameter "dry-run"`, ""},
			{"GET /flotilla/v1/images?repo=a;b", "", 200, "a malformed parameter", ""},
			{"GET /flotilla/v1/images?%0A%C3%A4=1", "", 200, `"\n\u00e4"`, ""},
			{"GET /flotilla/v1/status?all", "", 200, "", "this request takes no parameters"},
			{"GET /flotilla/v1/tags?repository=app", "", 400, "", "repository"},
			{"GET /v2/app/tags/list?other=1", "", 200, "", ""},
			{"POST /flotilla/v1/tags/promote?dry-run=no", withField(""), 200, "", ""},
			{"POST /flotilla/v1/tags/promote", withField(`, "forse": true`), 200, `field "forse" was ignored; the fields are from, image, repository, tag`, ""},
			{"POST /flotilla/v1/tags/promote", withField(`, "dryRun": true`), 400, "", ""},
			{"PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3", " \n", 200, "", ""},
			{"PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3", "{}", 200, "", ""},
			{"PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3", `{"tag": "v4"}`, 200, "this request takes no fields", ""},
			{"PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3", "password=secret", 200, "the body was ignored", ""},
			{"PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3", "x", 200, "the body was ignored", ""},
			{"DELETE /flotilla/v1/tags?repo=app&ref=v1&force=1", "", 202, "", "force"},
			{"DELETE /flotilla/v1/tags?repo=app&ref=v1", "force", 202, "", "the body was ignored"},
			{"DELETE /v2/app/manifests/v1", "force", 202, "", ""},
			{"DELETE /v2/app/manifests/v1", `{"dryRun": false}`, 202, "", ""},
			{"GET /flotilla/v1/images", "dry-run=true", 200, "", ""},
			{"GET /flotilla/v1/vulnerabilities?all-places=true", "", 400, "", ""},
			{"PATCH /flotilla/v1/images?repo=app", "", 405, "", ""},
			{"POST /flotilla/v1/edge/enrol?later=1", "", 400, "", ""},
			{"GET /flotilla/v1/edge/list?later=1", "", 503, "", ""},
		} {
			n.pushImage(t, "app", "image", "v1")
			method, path, _ := strings.Cut(row.request, " ")
			got := n.do(t, method, path, nil, row.body)

			var body struct{ Warnings []string }
			_ = json.Unmarshal([]byte(got.body), &body)
			inBody, inHeader := strings.Join(body.Warnings, "\n"), got.header.Get("Warning")
			if got.status != row.status || !hasOnly(inBody, row.inBody) || !hasOnly(inHeader, row.inHeader) || strings.Contains(got.body, "secret") {
				t.Errorf("%s %s: %d %s with the header %q, want %d with %q in the body and %q in the header",
					row.request, row.body, got.status, got.body, inHeader, row.status, row.inBody, row.inHeader)
			}
		}

		var body struct{ Warnings []string }
		got := n.do(t, http.MethodGet, "/flotilla/v1/images?a&b&c&d&e&f&g&h&i&j&k&l", nil, nil)
		if err := json.Unmarshal([]byte(got.body), &body); err != nil || len(body.Warnings) != 10 {
			t.Errorf("twelve unknown parameters: %s, want ten warnings", got.body)
		}
	})
}

// hasOnly reports whether text contains want, and is empty if want is.
func hasOnly(text, want string) bool {
	return strings.Contains(text, want) && (text == "") == (want == "")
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
