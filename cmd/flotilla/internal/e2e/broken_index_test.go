package e2e

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node"
)

func TestIndexWithoutImagesIsBroken(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	r := n.client()
	var entries []string
	for _, system := range []string{"linux", "windows", "unknown"} {
		entry := describeContent(oci.TypeImage, r.pushImage("ci", "", system, ""))
		entries = append(entries, strings.TrimSuffix(entry, "}")+`,"platform":{"architecture":"amd64","os":"`+system+`"}}`)
	}
	index := `{"schemaVersion":2,"manifests":[` + strings.Join(entries, ",") + "]}"
	good := r.pushImage("prod", "1", "good", "")
	r.request("PUT", "prod/manifests/empty", oci.TypeIndex, indexOf("no entries"), 201)
	r.request("PUT", "prod/manifests/1", oci.TypeIndex, index, 201)
	requireTexts(t, n.run("broken").stdout, shortOf(index), "push its platforms, or roll back")

	r.pushImage("prod", "", "unknown", "") // an attestation is no image
	requireTexts(t, n.run("broken --json").stdout, `"lost":2`, `"lacksAllPlatforms":true`)
	n.run("broken --rollback --yes")
	r.wantImage("prod", "1", good, "good")
	requireTexts(t, n.run("broken").stdout, "no image is broken")

	r.request("PUT", "prod/manifests/1", oci.TypeIndex, index, 201)
	r.pushImage("prod", "", "linux", "")
	requireTexts(t, n.run("broken").stdout, "no image is broken")
}

func TestUnmatchedNameDoesNotLookHealthy(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	n.client().pushImage("team/app", "v1", "first", "")
	n.client().pushImage("untagged", "", "second", "")
	for _, row := range []struct{ line, stdout, stderr string }{
		{"broken team", "", "no repository matches team"},
		{"broken list --rollback --yes", "", "no repository matches list"},
		{"broken team --json", `"images":[]`, "no repository matches team"},
		{"broken team/app:v2", "", "no image matches team/app:v2"},
		{"broken team/**:v1", "no image is broken", ""},
		{"broken untagged", "no image is broken", ""},
		{"history team", "", "no repository matches team"},
		{"history team --json", `"changes":[]`, "no repository matches team"},
		{"history team/app:v2", "", "no image matches team/app:v2"},
		{"history team/**", "team/app:v1", ""},
	} {
		matches := func(got, want string) bool { return strings.Contains(got, want) && (got == "") == (want == "") }
		if got := n.run(row.line); !matches(got.stdout, row.stdout) || !matches(got.stderr, row.stderr) {
			t.Errorf("%s: %+v", row.line, got)
		}
	}
}

func TestBrokenMentionsLostBlobsOnlyIfThereAreAny(t *testing.T) {
	t.Parallel()
	for lost, want := range []bool{false, true} {
		handler := func(w http.ResponseWriter, r *http.Request) {
			var answer any = admin.BrokenList{Images: []admin.BrokenImage{}}
			if strings.HasSuffix(r.URL.Path, "/status") {
				answer = admin.Status{Node: admin.NodeStatus{ID: "1"}, Copies: admin.CopiesStatus{Lost: int64(lost)}}
			}
			_ = json.NewEncoder(w).Encode(answer)
		}
		out, err := runAgainst(t, handler, "broken")
		if err != nil || strings.Contains(out, "lost blob") != want {
			t.Errorf("with %d lost blobs, broken prints %q, %v; want a mention of them: %t", lost, out, err, want)
		}
	}
}
