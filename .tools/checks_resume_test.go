package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

const resumedTargets = `
a b c z: ; @true
fail: ; @false
skip: ; @echo SKIPPED
below: ; @echo BELOW GOAL; echo done
partial: ; @echo BELOW GOAL; echo INCOMPLETE
hang: ; @sleep 3600 | cat
`

// TestResume runs checks.sh several times in one repository. Each step starts from the history of those before it.
func TestResume(t *testing.T) {
	script, err := os.ReadFile("../deploy/test/lib/checks.sh")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	err = os.CopyFS(dir, fstest.MapFS{
		"deploy/test/lib/checks.sh": {Data: script, Mode: 0o755},
		"Makefile":                  {Data: []byte(resumedTargets)},
	})
	if err != nil {
		t.Fatal(err)
	}
	logs := t.TempDir()
	old := "2020-01-01T00:00:00Z b ok other 1\n2020-01-02T00:00:00Z a ok other 1\n"
	if err := os.WriteFile(filepath.Join(logs, "history.txt"), []byte(old), 0o644); err != nil {
		t.Fatal(err)
	}
	const commit = "git add . && git -c user.name=test -c user.email=test@example.com commit -qm change"
	started := regexp.MustCompile(`(?m)^== make (\S+)$`)
	for _, step := range []struct {
		name, before, targets, wantStarted, wantText string
		wantStatus                                   int
	}{
		{"the oldest pass first", "git init -q && " + commit, "a b fail skip --last z", "fail skip b a z", "3 passed, 1 failed", 1},
		{"only what has not passed", "true", "a b fail skip --last z", "fail skip", "3 passed, 1 failed", 1},
		{"the seed of the pass", "export CHECK_SEED=8", "a", "", "with CHECK_SEED=7", 0},
		{"uncommitted changes", "touch new", "a", "a", "1 passed", 0},
		{"uncommitted changes again", "true", "a", "a", "1 passed", 0},
		{"a group on a new commit", commit, "b a+c", "a c b", "3 passed", 0},
		{"a known miss", "true", "below partial", "below partial", "1 below a goal", 0},
		{"a known miss again", "true", "below partial", "partial", "BELOW GOAL make below", 0},
		{"a timeout", "export CHECK_TIMEOUT=1s", "hang fail", "hang fail", "timed out after 1s", 1},
	} {
		cmd := exec.Command("bash", "-c", step.before+" && deploy/test/lib/checks.sh --resume "+step.targets)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "CHECK_LOGS=" + logs, "CHECK_SEED=7"}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != step.wantStatus {
			t.Fatalf("%s: got %v, want exit status %d:\n%s", step.name, err, step.wantStatus, out)
		}
		var targets []string
		for _, match := range started.FindAllStringSubmatch(string(out), -1) {
			targets = append(targets, match[1])
		}
		if got := strings.Join(targets, " "); got != step.wantStarted {
			t.Errorf("%s: started %q, want %q", step.name, got, step.wantStarted)
		}
		if !strings.Contains(string(out), step.wantText) {
			t.Errorf("%s: want %q in:\n%s", step.name, step.wantText, out)
		}
	}
}
