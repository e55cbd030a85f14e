package e2e

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestEdgeCommands manages sites, tokens and pins at a centre.
func TestEdgeCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data)
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"edge add shop-1 --allow pos/**", commands.ExitFailed, "", "no accounts"},
		{"user add root --admin --password-stdin", 0, "", ""},
		{"edge add shop-1 --allow pos/** --label ring=1", 0, "fle_", "shown only once"},
		{"edge add shop-1 --allow pos/**", commands.ExitFailed, "", "--replace"},
		{"edge add shop-l --allow pos/** --replace", commands.ExitFailed, "", "no site shop-l to replace"},
		{"edge add shop-2 --allow pos/** --expires 0", commands.ExitUsage, "", "every token expires"},
		{"edge remove shop-*", commands.ExitUsage, "", "takes no pattern"},
		{"edge set shop-1 --window 22:00\u201306:00", 0, "changed 1 site", ""},
		{"edge add shop-2", commands.ExitFailed, "", "--allow"},
		{"edge token add shops --allow pos/**", commands.ExitUsage, "", "--names and --uses"},
		{"edge token add shops --names shop-* --uses 40 --allow pos/**", 0, "fle_", ""},
		{"edge token list", 0, "0 of 40", ""},
		{"edge set shop-* --label ring=1", commands.ExitUsage, "", "nothing to change"},
		{"edge set shop-* --rate fast", commands.ExitUsage, "", "--rate"},
		{"edge set shop-* --window 22:00-22:05", commands.ExitFailed, "", "15 minutes"},
		{"edge set shop-* --label ring=2 --rate 256KiB", commands.ExitFailed, "", "no site matches"},
		{"edge set shop-* --label ring=1 --rate 256KiB", 0, "changed 1 site", ""},
		{"pin add --site shop-* --repo pos/** --tag stable --together", 0, "", "no image matches"},
		{"pin add --zone home --repo pos/** --together", commands.ExitUsage, "", "need --site"},
		{"pin list", 0, "shop-*", ""},
		{"edge list", 0, "1 pending", ""},
		{"edge show shop-1 --json", 0, `"rate":262144`, ""},
		{"where pos/till:stable --site shop-* --percent 0", commands.ExitUsage, "", "--percent"},
		{"where pos/till:stable --staged", commands.ExitUsage, "", "needs --site"},
		{"edge pause shop-* --label ring=2", commands.ExitFailed, "", "no site matches"},
		{"edge pause shop-* --label ring=1", 0, "pause of 1 site", ""},
		{"edge list", 0, "has not confirmed the pause", ""},
		{"edge resume shop-*", 0, "resumed 1 site", ""},
		{"pin remove --site shop-* --repo pos/** --tag stable", 0, "", ""},
		{"edge remove shop-1", 0, "", ""},
		{"edge show shop-1", commands.ExitFailed, "", "there is no site"},
		{"edge token remove shops", 0, "", ""},
	} {
		cmd := exec.Command(bin, append(strings.Fields(row.args), "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))...)
		var stderr bytes.Buffer
		cmd.Stdin, cmd.Stderr = strings.NewReader("a long password"), &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
	}
}
