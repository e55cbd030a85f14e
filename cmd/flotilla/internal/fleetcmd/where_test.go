package fleetcmd

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestPrintWhere: people see at a glance which site has what.
func TestPrintWhere(t *testing.T) {
	t.Parallel()
	sum := func(c string) digest.Digest { return digest.Digest("sha256:" + strings.Repeat(c, 64)) }
	crowd := strings.Split(strings.Repeat("n ", 10)+"n", " ")
	w := admin.Whereabouts{
		Repository: "team/app", Reference: "v1", Digest: sum("1"), Degraded: true, Age: 3 * time.Second,
		Parts: []admin.ImagePart{
			{Kind: "index", Digest: sum("1"), Size: 856, State: admin.PartInLog},
			{Kind: "manifest", Digest: sum("2"), Size: 50 << 10, State: admin.PartInLog, Platform: "linux/amd64"},
			{Kind: "config", Digest: sum("3"), Size: 2048, State: admin.PartPlaced, Holders: map[string][]string{"a": crowd, "b": {"n4"}}},
			{Kind: "layer", Digest: sum("4"), Size: 8 << 20, State: admin.PartPlaced, Holders: map[string][]string{"a": {"n1", "n2"}}, Lacking: []string{"n4"}},
			{Kind: "manifest", Digest: sum("5"), Size: 7, State: admin.PartAbsent, Platform: "linux/arm64"},
			{Kind: "manifest", Digest: sum("6"), Size: 7, State: admin.PartUnknown},
		},
		More:   true,
		Zones:  []admin.ZoneParts{{Zone: "a", Blobs: 2, Of: 2}, {Zone: "b", Blobs: 1, Of: 2, Missing: 8 << 20}, {Zone: "c", Of: 2, Missing: 8<<20 + 2048, Unsure: true}},
		Silent: []admin.NodeName{{Name: "n5", Zone: "c"}},
	}
	var out strings.Builder
	if err := printWhere(&out, w); err != nil {
		t.Fatal(err)
	}
	want := `team/app v1 is sha256:1111111111111111111111111111111111111111111111111111111111111111
the node is disconnected from the mesh; the tag may be up to 3s stale
KIND                  DIGEST               SIZE     STORED AT
index                 sha256:111111111111  856 B    every node
manifest linux/amd64  sha256:222222222222  50 KiB   every node
config                sha256:333333333333  2.0 KiB  a: n n n n n n n n and 3 more  b: n4  c: -
layer                 sha256:444444444444  8.0 MiB  a: n1 n2                       b: -   c: -  missing at n4
manifest linux/arm64  sha256:555555555555  7 B      none: the repository does not have it
manifest              sha256:666666666666  7 B      unknown: the node is disconnected from the mesh
the list is truncated
node n5 (c) did not answer: its copies are not listed
the mesh does not have the image for linux/arm64
of the listed blobs, zone a: complete; zone b: 1 of 2 blobs, 8.0 MiB missing; zone c: unknown, 1 node did not answer
`
	if out.String() != want {
		t.Errorf("where prints\n%swant\n%s", out.String(), want)
	}
}

// TestWhereAsks: the request has the form that the node accepts, and may be asked with a
// password of one's own.
func TestWhereAsks(t *testing.T) {
	t.Parallel()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, password, _ := r.BasicAuth()
		if r.URL.Path != "/flotilla/v1/where" || r.URL.RawQuery != "ref=v1&repo=team%2Fapp" || name != "ann" || password != "secret" {
			http.Error(w, r.URL.String(), http.StatusBadRequest)
			return
		}
		_ = json.NewEncoder(w).Encode(admin.Whereabouts{Repository: "team/app"})
	}))
	defer srv.Close()
	server := strings.Replace(srv.URL, "://", "://ann:secret@", 1)
	if err := clitest.Execute(t.Context(), WhereCommand(), "team/app:v1", "--json", "--server", server, "--secret-file", "/nowhere"); err != nil {
		t.Error(err)
	}
	if err := clitest.Execute(t.Context(), WhereCommand(), "Team/app", "--server", server); err == nil || !strings.Contains(err.Error(), "lower-case") {
		t.Errorf("error %v", err)
	}
}

func TestWhereWithLostLayers(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	found := admin.Whereabouts{Parts: []admin.ImagePart{{Kind: "layer", State: admin.PartAbsent}}}
	found.Zones = []admin.ZoneParts{{Zone: "b", Of: 1, Missing: 5}}
	const want = "push it again\nzone b: 0 of 1 blobs, 5 B missing\n"
	if err := printWhere(&out, found); err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("%v:\n%s", err, &out)
	}
}
