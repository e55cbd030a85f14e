package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

func TestStatusFailsOnSeverity(t *testing.T) {
	t.Parallel()
	advice := admin.Warning{Code: "mesh-of-two", Severity: admin.SeverityInfo}
	ownProblem := admin.Warning{Code: "disk-low", Severity: admin.SeverityWarning, Node: "a"}
	loss := admin.Warning{Code: "recovery-loss", Severity: admin.SeverityCritical, Node: "b", Message: "lost"}
	ownLoss := admin.Warning{Code: "recovery-loss", Severity: admin.SeverityCritical, Node: "a", Message: "lost"}
	down := admin.Warning{Code: "members-down", Severity: admin.SeverityWarning}
	for _, row := range []struct {
		flags    string
		warnings []admin.Warning
		says     string
		fails    bool
	}{
		{"", []admin.Warning{loss, loss}, "health   b: lost\n", true},
		{"--json", []admin.Warning{loss}, `"health":"b: lost"`, true},
		{"--node-only", []admin.Warning{ownLoss, loss}, "health   lost\n", false},
		{"", []admin.Warning{down}, "health   ok, but degraded\n", false},
		{"--json", []admin.Warning{down}, `"health":"ok"`, false},
		{"--json", []admin.Warning{down}, `"degraded":true`, false},
		{"--fail-on critical", []admin.Warning{advice, loss}, "the mesh is not healthy: b: lost", true},
		{"--fail-on critical --node-only", []admin.Warning{ownLoss}, "critical or higher: recovery-loss", true},
		{"--fail-on critical", []admin.Warning{advice, ownProblem}, "health   ok\n", false},
		{"--fail-on warning --json", []admin.Warning{advice, ownProblem, down}, "disk-low, members-down", true},
		{"--fail-on warning", []admin.Warning{advice}, "health   ok\n", false},
		{"--fail-on info", []admin.Warning{advice}, "mesh-of-two", true},
		{"--fail-on info --node-only", []admin.Warning{advice, loss}, "health   b: lost\n", false},
		{"--fail-on warning --node-only", []admin.Warning{ownProblem}, "higher: disk-low", true},
		{"--fail-on error", nil, "must be critical, warning or info", true},
		{"--fail-on=", nil, "must be critical, warning or info", true},
	} {
		out, err := runAgainst(t, func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(admin.Status{Node: admin.NodeStatus{ID: "1", Name: "a"}, Health: "ok", Notes: []string{"a note"}, Warnings: row.warnings})
		}, "status "+row.flags)
		if !strings.Contains(fmt.Sprint(out, err), row.says) || (err != nil) != row.fails {
			t.Errorf("%s: %v:\n%s", row.flags, err, out)
		}
	}
}

func TestCommandsReportFailingPushes(t *testing.T) {
	t.Parallel()
	a := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	b := a.addMember()
	uploads := filepath.Join(b.cfg.Data, "uploads")
	if os.RemoveAll(uploads) != nil || os.WriteFile(uploads, nil, 0o600) != nil {
		t.Fatal("cannot replace ", uploads)
	}
	for _, at := range []*operatedNode{a, b} {
		for _, command := range []string{"status", "doctor"} {
			await(t, command+" at "+at.cfg.Name, func() error {
				b.client().request(http.MethodPost, "app/blobs/uploads/", "", "", http.StatusServiceUnavailable)
				got := at.try(command)
				if got.code != 1 || strings.Count(got.stdout, "most pushes fail") != 1 {
					return fmt.Errorf("%+v", got)
				}
				return nil
			})
		}
		at.run("status --node-only")
	}
}
