package e2e

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestSyncCommands adds syncs of an upstream that is never asked, looks at them and
// removes them.
func TestSyncCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data, "--name", "n1")
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"sync list", 0, "no syncs", ""},
		{"sync add registry.example:5000/app", commands.ExitFailed, "", "flotilla upstream add"},
		{"upstream add registry.example:5000 --offline --deny secret/**", 0, "", ""},
		{"sync add registry.example:5000/app:3.* --tag 4 --platform linux/arm64 --every 12h --prune", 0, "", "is offline"},
		{"sync list", 0, "registry.example_5000/app  4,3.*  linux/arm64  12h0m0s  yes", ""},
		{"sync add registry.example:5000/app:5", 0, "", "to keep the earlier tags too, run flotilla sync set 'registry.example_5000/app' --tag '3.*' --tag '4' --tag '5'"},
		{"sync list", 0, "registry.example_5000/app  5     linux/arm64  12h0m0s  yes", ""},
		{"upstream add 127.0.0.1:1 --offline", 0, "", ""},
		{"pin add --zone default --repo 127.0.0.1:1/team/app:v1", 0, "", ""},
		{"pin list --json", 0, `"repo":"127.0.0.1_1/team/app","tag":"v1"`, ""},
		{"pin remove --zone default --repo 127.0.0.1:1/team/app:v1", 0, "", ""},
		{"sync add --all registry.example:5000", 0, "", ""},
		{"sync list --json", 0, `"repo":"registry.example_5000/**"`, ""},
		{"sync status", 0, "registry.example:5000 is offline", ""},
		{"sync status --json", 0, `"state":"due"`, ""},
		{"sync run registry.example:5000/app", commands.ExitFailed, "", "offline"},
		{"sync add registry.example:5000/secret/app", commands.ExitFailed, "", "do not let it mirror"},
		{"sync add registry.example:5000/app --platform arm64", commands.ExitFailed, "", "linux/arm64"},
		{"sync add registry.example:5000/app --every 1s", commands.ExitFailed, "", "5m"},
		{"sync add registry.example:5000/App", commands.ExitFailed, "", "lower-case"},
		{"sync add registry.example:5000/app --tag a/b", commands.ExitFailed, "", "tags have only"},
		{"sync add registry.example:5000/app@sha256:0", commands.ExitUsage, "", "digest"},
		{"sync add", commands.ExitUsage, "", "--all HOST"},
		{"sync add --all registry.example/app", commands.ExitUsage, "", "host"},
		{"sync remove registry.example:5000/other", commands.ExitFailed, "", "no sync"},
		{"sync remove registry.example:5000/app", 0, "", ""},
		{"sync remove registry.example_5000/**", 0, "", ""},
		{"sync list", 0, "no syncs", ""},
		{"sync add --all *", commands.ExitFailed, "", "add the upstream '*'"},
		{"upstream add * --url http://127.0.0.1:1 --offline", 0, "", ""},
		{"sync add --all * --exclude-tag pr-* --semver 1.x --newest 2 --hours 22:00-06:00", 0, "", ""},
		{"sync list", 0, `**    not pr-*,semver "1.x",newest 2  all        6h0m0s in 22:00-06:00 UTC`, ""},
		{"sync add app --semver new", commands.ExitFailed, "", "no range"},
		{"upstream take-over *", commands.ExitFailed, "", "--force"},
		{"upstream take-over * --force", 0, "took over", ""},
		{"sync add app", commands.ExitFailed, "", "names no repositories"},
		{"upstream online *", commands.ExitFailed, "", "--undo"},
		{"upstream take-over * --undo", 0, "undid", "offline upstream again"},
		{"upstream online *", 0, "is online", "--prune"},
		{"upstream offline *", 0, "accept pushes", ""},
		{"sync list", 0, "no syncs", ""},
	} {
		args := append(strings.Fields(row.args), "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))
		cmd := exec.Command(bin, args...)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
	}
}
