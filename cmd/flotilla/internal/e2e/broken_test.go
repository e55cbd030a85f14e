package e2e

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// runAgainst runs a command against a server that answers with handler, and returns its standard
// output.
func runAgainst(t *testing.T, handler http.HandlerFunc, args string) (string, error) {
	t.Helper()
	server := httptest.NewServer(handler)
	defer server.Close()
	secret := filepath.Join(t.TempDir(), "mesh.secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("0123456789abcdef", 4)), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	c := commands.Root()
	c.SetOut(&out)
	c.SetErr(io.Discard)
	c.SetArgs(append(strings.Fields(args), "--server", server.URL, "--secret-file", secret))
	err := c.ExecuteContext(t.Context())
	return out.String(), err
}

func TestBrokenCommand(t *testing.T) {
	t.Parallel()
	bad, good := digest.FromString("bad"), digest.FromString("good")
	var moves atomic.Int32
	handler := func(w http.ResponseWriter, r *http.Request) {
		var move admin.Rollback
		_ = json.NewDecoder(r.Body).Decode(&move)
		switch {
		case move.Tag == "a-raced":
			http.Error(w, `{"errors":[{"code":"CONFLICT"}]}`, http.StatusConflict)
		case r.Method == http.MethodPost:
			moves.Add(1)
			_ = json.NewEncoder(w).Encode(move)
		case r.URL.Query().Get("after") == "":
			_ = json.NewEncoder(w).Encode(admin.BrokenList{Images: []admin.BrokenImage{}, Next: "app@" + good.String()})
		default:
			_ = json.NewEncoder(w).Encode(admin.BrokenList{Images: []admin.BrokenImage{
				{Repository: "app", Tag: "latest", Digest: bad, Lost: 1, LastComplete: good},
				{Repository: "app", Tag: "a-raced", Digest: bad, Lost: 1, LastComplete: good},
				{Repository: "app", Tag: "v1", Digest: bad, Lost: 1, LastComplete: good, Restriction: admin.RestrictionImmutable},
			}})
		}
	}
	for _, row := range []struct {
		args, says string
		fails      bool
		moves      int32
	}{
		{"broken", "Add --rollback to roll back 2 tags", false, 0},
		{"broken --yes", "", true, 0},
		{"broken --rollback", "2 tags would be rolled back", true, 0},
		{"broken app:v1 --rollback --yes", "push again (immutable)", false, 0},
		{"broken app:latest --rollback --yes --json", `"moved":[{"repository":"app","tag":"latest"`, false, 1},
		{"broken --rollback --yes", "not rolled back: 2 broken tags", true, 1},
	} {
		out, err := runAgainst(t, handler, row.args)
		if moved := moves.Swap(0); !strings.Contains(out, row.says) || (err != nil) != row.fails || moved != row.moves {
			t.Errorf("%s: %d moves, %v:\n%s", row.args, moved, err, out)
		}
	}
}

// TestBlobsAtRiskInCommands: status and remove show the counts, and never show an unknown one as 0.
func TestBlobsAtRiskInCommands(t *testing.T) {
	t.Parallel()
	three, none := int64(3), uint64(0)
	handler := func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(admin.Status{
			Node: admin.NodeStatus{ID: "1"}, Health: "some images cannot be pulled", IsMeshProblem: true,
			Members:    []admin.MemberStatus{{Name: "new", SoleCopies: &three}, {Name: "old"}},
			ZoneStatus: []admin.ZoneStatus{{Name: "a", Members: 2, Up: 2, PushesSurvive: true, OnlyHere: &three, LogLag: &none}, {Name: "b", Members: 1}},
		})
	}
	for _, row := range []struct {
		args, says string
		fails      bool
	}{
		{"status", "a 2 of 2 writable 3 current b 0 of 1 read-only unknown unknown", true},
		{"status --node-only", "health some images", false},
		{"remove new", "3 blobs are without a live copy", true},
		{"remove new --yes", "3 blobs are without a live copy", false},
		{"remove new --yes --json", `{"node":"new","state":"removed","soleCopies":3}`, false},
		{"remove old --yes", "is unknown", false},
	} {
		out, err := runAgainst(t, handler, row.args)
		if !strings.Contains(strings.Join(strings.Fields(out), " "), row.says) || (err != nil) != row.fails {
			t.Errorf("%s: %v:\n%s", row.args, err, out)
		}
	}
}
