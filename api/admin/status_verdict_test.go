package admin

import "testing"

func TestWarningsDecideTheVerdict(t *testing.T) {
	warning := func(code, severity, node string) Warning {
		return Warning{Code: code, Severity: severity, Node: node, Message: "text of " + code}
	}
	down := warning("members-down", SeverityWarning, "")
	short := warning("blobs-short", SeverityInfo, "")
	lowDisk := warning("disk-low", SeverityWarning, "a")
	ownLoss := warning("recovery-loss", SeverityCritical, "a")
	otherLoss := warning("recovery-loss", SeverityCritical, "b")
	unknown := warning("of-a-later-version", SeverityCritical, "")

	for name, row := range map[string]struct {
		health        string
		warnings      []Warning
		want          string
		isMeshProblem bool
	}{
		"no warning":            {"ok", nil, "ok", false},
		"a mild warning":        {"ok", []Warning{lowDisk}, "ok", false},
		"a member is down":      {"ok", []Warning{lowDisk, down}, "ok, but degraded", false},
		"blobs lack copies":     {"ok", []Warning{short}, "ok, but degraded", false},
		"a loss at this node":   {"ok", []Warning{down, ownLoss}, "text of recovery-loss", true},
		"a loss at another":     {"ok", []Warning{otherLoss, unknown}, "b: text of recovery-loss", true},
		"an unknown code":       {"ok", []Warning{unknown}, "text of of-a-later-version", true},
		"a problem of the node": {"no leader", []Warning{down, otherLoss}, "no leader", false},
	} {
		s := Status{Node: NodeStatus{Name: "a"}, Health: row.health, Warnings: row.warnings}
		for range 2 {
			s.JudgeWarnings()

			if got := s.DescribeHealth(); got != row.want || s.IsMeshProblem != row.isMeshProblem {
				t.Errorf("%s: the verdict is %q, of the mesh: %t; want %q, %t",
					name, got, s.IsMeshProblem, row.want, row.isMeshProblem)
			}
			if s.IsDegraded && s.Health != "ok" {
				t.Errorf("%s: a degraded mesh has the health %q, want ok", name, s.Health)
			}
		}
	}
}
