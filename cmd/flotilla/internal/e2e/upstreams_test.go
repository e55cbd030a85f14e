package e2e

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestUpstreamCommands adds an upstream that is never asked, looks at it and removes it.
func TestUpstreamCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data, "--name", "n1")
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"list", 0, "no upstreams", ""},
		{"add registry.example:5000 --allow app/** --check-after 5m", 0, "flotilla mirror config", ""},
		{"add registry.example:5000 --username ann --password-stdin", 0, "", ""},
		{"list", 0, "registry.example:5000  ann      n1                 not contacted yet", ""},
		{"list --json", 0, `"host":"registry.example:5000"`, ""},
		{"add registry.example --url ftp://registry.example", commands.ExitFailed, "", "http"},
		{"add registry.example --deny App", commands.ExitFailed, "", "lower-case"},
		{"add registry", commands.ExitFailed, "", "is not the host of a registry"},
		{"add", commands.ExitUsage, "", "host"},
		{"add *", commands.ExitFailed, "", "needs the URL"},
		{"add * --url https://head.example --deny local/**", 0, "", ""},
		{"list", 0, "*                      -        n1                 not contacted yet", ""},
		{"remove *", 0, "", ""},
		{"remove *", commands.ExitFailed, "", "no upstream '*'"},
		{"remove other.example", commands.ExitFailed, "", "not mirrored"},
		{"remove registry.example:5000", 0, "", ""},
		{"list", 0, "no upstreams", ""},
		{"", 0, "Available Commands:", ""},
	} {
		args := append([]string{"upstream"}, strings.Fields(row.args)...)
		if len(args) > 1 {
			args = append(args, "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))
		}
		cmd := exec.Command(bin, args...)
		cmd.Stdin = strings.NewReader("a password\n")
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla upstream %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
		if strings.Contains(string(out), "a password") {
			t.Errorf("flotilla upstream %s shows the password", row.args)
		}
	}
}
