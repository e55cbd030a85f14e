package e2e

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestPinCommands adds pins to a node, looks at them and takes them back.
func TestPinCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data, "--zone", "home")
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"list", 0, "ZONE  REPOSITORIES  TAGS  COPIES  PLATFORMS\n", ""},
		{"status", 0, "TIME LEFT", ""},
		{"add --zone home --repo base/** --tag v*", 0, "", ""},
		{"add --zone home --repo base/** --tag v*", 0, "", ""},
		{"status", commands.ExitFailed, "home base/**:v*: no image matches", "1 of 1 pins are incomplete"},
		{"add --zone ship --repo app", 0, "", "warning: no member is in zone ship"},
		{"add --zone home --repo base/** --tag v* --copies 2 --platform linux/arm64 --platform linux/amd64", 0, "", "too few members for 2 copies"},
		{"list", 0, "home  base/**       v*    2       linux/amd64,linux/arm64\nship  app           -     1       all\n", ""},
		{"add --zone home --repo app --copies 0", commands.ExitUsage, "", "1 or more"},
		{"add --zone home --repo app --copies 10", commands.ExitFailed, "", "1 to 9"},
		{"add --zone home --repo app --platform arm", commands.ExitFailed, "", "is not a platform"},
		{"list --json", 0, `{"zone":"ship","repo":"app","repository":"app"}`, ""},
		{"status", commands.ExitFailed, "ship app: no member is in zone ship", "2 of 2 pins are incomplete"},
		{"status --json", commands.ExitFailed, `"holds":false,"why":"no member`, "2 of 2 pins are incomplete"},
		{"remove --zone ship --repo app --tag v1", commands.ExitFailed, "", "there is no pin ship app:v1"},
		{"remove --zone ship --repo app", 0, "", ""},
		{"remove --zone home --repo base/** --tag v*", 0, "", ""},
		{"add --zone ship --repo App", commands.ExitFailed, "", "lower-case"},
		{"add --zone ship", commands.ExitUsage, "", "--repo"},
		{"add --zone shop-* --repo app", commands.ExitUsage, "", "a pin is for one zone"},
		{"remove --repo app", commands.ExitUsage, "", "--zone"},
		{"add ship app", commands.ExitUsage, "", "takes no argument"},
		{"sail", commands.ExitUsage, "", "unknown command"},
		{"", 0, "Available Commands:", ""},
	} {
		args := append([]string{"pin"}, strings.Fields(row.args)...)
		if len(args) > 1 && args[1] != "sail" {
			args = append(args, "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))
		}
		cmd := exec.Command(bin, args...)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla pin %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
	}
}
