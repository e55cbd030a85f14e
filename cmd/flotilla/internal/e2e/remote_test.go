package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestPolicyCommands: a document that was fetched and edited is refused once
// somebody else has applied another.
func TestPolicyCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data)
	run := func(in string, args ...string) (out string, err error) {
		cmd := exec.Command(bin, append(args, "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))...)
		cmd.Stdin = strings.NewReader(in)
		b, err := cmd.CombinedOutput()
		return string(b), err
	}
	mine, err := run("", "get")
	if err != nil {
		t.Fatal(err, mine)
	}
	if out, err := run(`anonymous: {pull: ["public/**"]}`, "apply", "-f", "-"); err != nil || out != "+ anonymous: pull public/**\n" {
		t.Fatal(err, out)
	}
	for _, saved := range []string{mine, "\uFEFF" + strings.ReplaceAll(mine, "\n", "\r\n"), "# ours\n\n" + mine} {
		if out, err := run(saved, "apply", "-f", "-"); exitCode(err) != commands.ExitFailed || !strings.Contains(out, "changed since") {
			t.Errorf("an outdated document, %q: %v, %s", saved, err, out)
		}
	}
	if mine, err = run("", "get"); err != nil || !strings.Contains(mine, "public/**") {
		t.Fatal(err, mine)
	}
	if out, err := run(mine, "apply", "-f", "-"); err != nil || out != "nothing changes\n" {
		t.Errorf("the document in force: %v, %s", err, out)
	}
}
