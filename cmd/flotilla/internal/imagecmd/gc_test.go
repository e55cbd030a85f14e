package imagecmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestGCSaysWhatGoesWhen: what goes now, what goes later, and how to have it go earlier, which
// needs a confirmation.
func TestGCSaysWhatGoesWhen(t *testing.T) {
	t.Parallel()
	var asked []string
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/flotilla/v1/space" { // gc must work without these figures
			http.NotFound(w, r)
			return
		}
		asked = append(asked, r.Method+" "+r.URL.RequestURI())
		switch {
		case r.Method == http.MethodGet:
			_ = json.NewEncoder(w).Encode(admin.Garbage{
				Entries:    []admin.GarbageEntry{{Kind: "link"}, {Kind: "bytes", Size: 3 << 20}, {Kind: "bytes", Size: 1 << 20}},
				LaterBytes: 7 << 20, LaterAfter: time.Now().Add(time.Hour),
			})
		case r.URL.Query().Has("deleted"):
			_, _ = w.Write([]byte(`{"links":4,"bytes":2097152,"unfinished":["ship"]}`))
		default:
			_, _ = w.Write([]byte(`{}`))
		}
	}))
	defer srv.Close()
	for _, row := range []struct{ args, says, fails, sends string }{
		{"", "deleting 2 unused blobs (4.0 MiB), 1 unused blob link\nup to 7.0 MiB of deleted images", "", "POST /flotilla/v1/gc"},
		{"", "flotilla gc --deleted --server " + srv.URL + " --secret-file ''\n", "", "POST /flotilla/v1/gc"},
		{"--deleted", "Up to 7.0 MiB", "add --yes", "GET /flotilla/v1/gc?n=0"},
		{"--deleted --yes", "unlinked 4 blobs from repositories; 2.0 MiB freed on all disks in total\nnot finished at ship", "", "POST /flotilla/v1/gc?deleted="},
		{"--deleted --dry-run --yes", "Up to 7.0 MiB", "", "GET /flotilla/v1/gc?n=0"},
		{"--deleted --keep-untagged 30d", "", "cannot be used together", ""},
	} {
		asked = nil
		var out bytes.Buffer
		c := GCCommand()
		c.SetArgs(append(strings.Fields(row.args), "--server", srv.URL, "--secret-file", ""))
		c.SetOut(&out)
		c.SilenceErrors, c.SilenceUsage = true, true
		err := c.ExecuteContext(t.Context())
		last := ""
		if len(asked) > 0 {
			last = asked[len(asked)-1]
		}
		if !strings.Contains(out.String(), row.says) || (err == nil) != (row.fails == "") || (err != nil && !strings.Contains(err.Error(), row.fails)) || last != row.sends {
			t.Errorf("gc %s: error %v, asked %q, says\n%s", row.args, err, asked, out.String())
		}
	}
}

func TestGCNamesOnlyWhatItDeletes(t *testing.T) {
	t.Parallel()
	for want, g := range map[string]admin.Garbage{
		"nothing to delete now":                 {},
		"deleting at least 1 untagged manifest": {Entries: []admin.GarbageEntry{{Kind: "manifest"}}, More: true},
	} {
		if got := describeCollected(g); got != want {
			t.Errorf("the garbage %+v is described as %q, want %q", g, got, want)
		}
	}
}

// TestKeepUntaggedAsks: what lets manifests go needs --yes.
func TestKeepUntaggedAsks(t *testing.T) {
	t.Parallel()
	var asked atomic.Bool
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			asked.Store(true)
		}
		_ = json.NewEncoder(w).Encode(admin.Status{Node: admin.NodeStatus{ID: "1"}})
	}))
	defer srv.Close()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("QUFB", 11)), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		args []string
		done bool
	}{
		{[]string{"--keep-untagged", "720h"}, false},
		{[]string{"--keep-untagged", "720h", "--yes"}, true},
		{[]string{"--keep-untagged", "forever"}, true},
	} {
		asked.Store(false)
		err := clitest.Execute(t.Context(), GCCommand(), append(row.args, "--server", srv.URL, "--secret-file", secret)...)
		if asked.Load() != row.done || errors.Is(err, cli.ErrNotConfirmed) == row.done || (row.done && err != nil) {
			t.Errorf("%v: done %v, error %v", row.args, asked.Load(), err)
		}
	}
}
