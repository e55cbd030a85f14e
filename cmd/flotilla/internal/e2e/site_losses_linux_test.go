package e2e

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

func TestCommandsThatTakeTagsFromSitesSaySoAndAsk(t *testing.T) {
	t.Parallel()
	r, dir := newRegistry(t), t.TempDir()
	r.pushImage("app", "v1.0", "{}", "")
	r.pushImage("app", "v2.0", "{}", "")
	document := filepath.Join(dir, "mesh.yaml")
	if err := os.WriteFile(document, []byte("sitePins: [{site: ship, repo: app, tag: v2.0}]"), 0o600); err != nil {
		t.Fatal(err)
	}
	// An empty answer stands for a script.
	run := func(line, answer string, code int, says string) {
		t.Helper()
		var stdin io.Reader = strings.NewReader("")
		if answer != "" {
			person, program := terminal(t)
			if _, err := io.WriteString(person, answer+"\n"); err != nil {
				t.Fatal(err)
			}
			stdin = program
		}
		if got := runInProcess(t, r.addr, r.secret, stdin, line); got.code != code || !strings.Contains(got.stderr, says) {
			t.Fatalf("%s, answered with %q: %+v", line, answer, got)
		}
	}
	for _, line := range []string{"robot add first --admin", "edge add ship --allow app", "pin add --site ship --repo app", "bundle export --site ship " + filepath.Join(dir, "bundle")} {
		run(line, "n", 0, "")
	}
	for line, loss := range map[string]string{
		"pin remove --site ship --repo app":         "2 tags after a grace period of 7d: app:v1.0, app:v2.0",
		"pin add --site ship --repo app --newest 1": "1 tag after a grace period of 7d: app:v1.0",
		"edge set ship --allow menu --grace 0":      "2 tags immediately: app:v1.0, app:v2.0",
		"apply -f " + document:                      "1 tag after a grace period of 7d: app:v1.0",
		"rm app:v2.0":                               "1 tag immediately: app:v2.0",
	} {
		run(line+" --dry-run --yes", "", 0, "1 site would lose "+loss+"\n  at ship\n")
		run(line, "n", commands.ExitFailed, loss+"\n  at ship\nThe removal is delayed at 1 site, until the pause, hold or disconnection ends\nserver http://"+r.addr+" (from --server), the mesh's secret "+r.secret+" (from --secret-file)\nProceed?")
	}
	run("pin add --site ship --repo app --newest 1", "y", 0, "Proceed?")
	run("edge set ship --allow menu --yes", "n", 0, "1 site will lose 1 tag")
	run("edge set ship --allow app", "n", 0, "")
	run("pin remove --site ship --repo app", "", 0, "1 site will lose 1 tag")
	run("pin remove --site ship --repo app", "", commands.ExitFailed, "there is no pin")
}
