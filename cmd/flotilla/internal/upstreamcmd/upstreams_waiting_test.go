package upstreamcmd

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A node of version 0.10.0 accepts an edit with a field that it does not know.
func TestMinAgeIsNotSentToAnOlderMesh(t *testing.T) {
	for _, row := range []struct {
		command   string
		level     uint32
		isRefused bool
	}{
		{"set docker.io --min-age 3d", metadata.LevelWaiting - 1, true},
		{"add docker.io --min-age 3d", metadata.LevelWaiting - 1, true},
		{"set docker.io --min-age 0", metadata.LevelWaiting - 1, false},
		{"set docker.io --check-after 5m", metadata.LevelWaiting - 1, false},
		{"set docker.io --min-age 3d", metadata.LevelWaiting, false},
	} {
		var isSent atomic.Bool
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if r.Method == http.MethodGet {
				status := admin.Status{Members: []admin.MemberStatus{{Name: "n1", Level: row.level}}}
				status.Node.ID = "n1"
				_ = json.NewEncoder(w).Encode(status)
				return
			}
			isSent.Store(true)
			_ = json.NewEncoder(w).Encode(admin.Applied{Everywhere: true})
		}))
		t.Cleanup(node.Close)

		c := UpstreamCommand()
		c.SetOut(io.Discard)
		c.SetErr(io.Discard)
		c.SetArgs(append(strings.Fields(row.command), "--server", node.URL, "--secret-file", ""))
		err := c.ExecuteContext(t.Context())

		isRefused := err != nil && strings.Contains(err.Error(), "upgrade n1")
		if isRefused != row.isRefused || isSent.Load() == row.isRefused {
			t.Errorf("%+v: the command gives %v, and has sent the edit: %t", row, err, isSent.Load())
		}
	}
}
