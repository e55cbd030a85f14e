package nodecmd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// TestMeshSettings: the settings of the mesh are shown, and a change that makes no sense is not
// sent.
func TestMeshSettings(t *testing.T) {
	t.Parallel()
	asked := ""
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked = cmp.Or(asked, r.Method+" "+r.URL.RequestURI())
		_ = json.NewEncoder(w).Encode(admin.Status{Node: admin.NodeStatus{ID: "1"}, Cluster: admin.ClusterStatus{Replicas: 2, UntaggedAfter: 48 * time.Hour}})
	}))
	defer srv.Close()
	for _, row := range []struct {
		args, says, asks string
		usage            bool
	}{
		{"", "copies         2 of each blob (replication factor)\nkeep-untagged  48h0m0s", "GET /flotilla/v1/status", false},
		{"--json", `"replicas":2`, "GET /flotilla/v1/status", false},
		{"set copies 3", "", "PUT /flotilla/v1/settings/copies?value=3", false},
		{"set copies many", "", "", true},
		{"set copies", "", "", true},
		{"", "survive        node (pushes need no copy in a second zone)\nmain-zone      not set", "GET /flotilla/v1/status", false},
		{"set survive zone", "", "PUT /flotilla/v1/settings/survive?value=zone", false},
		{"set survive region", "", "", true},
		{"set main-zone b --wait 0", "", "PUT /flotilla/v1/settings/main-zone?value=b", false},
		{"set weight 3", "", "", true},
	} {
		asked = ""
		var out bytes.Buffer
		c := MeshSettingsCommand()
		c.SetArgs(append(strings.Fields(row.args), "--server", srv.URL, "--secret-file", ""))
		c.SetOut(&out)
		c.SilenceErrors, c.SilenceUsage = true, true
		err := c.ExecuteContext(t.Context())
		if errors.As(err, new(cli.UsageError)) != row.usage || (err != nil) != row.usage || asked != row.asks || !strings.Contains(out.String(), row.says) {
			t.Errorf("settings %s: error %v, asked %q, says\n%s", row.args, err, asked, out.String())
		}
	}
}
