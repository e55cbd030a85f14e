package tools

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// checkSummaryOfScript runs a script as a target of checks.sh, and compares the result in the summary.
func checkSummaryOfScript(t *testing.T, script, want string) {
	t.Helper()
	dir := t.TempDir()
	makefile := filepath.Join(dir, "Makefile")
	if err := os.WriteFile(makefile, []byte(`figure: ; @source deploy/test/lib/lib.sh; eval "$$SCRIPT"`), 0o644); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command("../deploy/test/lib/checks.sh", "figure")
	cmd.Env = append(os.Environ(), "MAKEFILES="+makefile, "CHECK_LOGS="+dir, "SCRIPT="+script)
	out, err := cmd.CombinedOutput()
	if (err != nil) != (want == "FAILED") {
		t.Errorf("%s: ended with %v, want the exit status of %s", script, err, want)
	}
	if !strings.Contains(string(out), "\n"+want+" make figure") {
		t.Errorf("%s: want %s in the summary:\n%s", script, want, out)
	}
	if want == "FAILED" && !strings.Contains(string(out), "MISSED") {
		t.Errorf("%s: want the figure to cause the failure:\n%s", script, out)
	}
}

func TestSlowdownOfAKnownMissFails(t *testing.T) {
	table, err := os.ReadFile("../deploy/test/known-misses.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		var name string
		var goal, recorded float64
		if _, err := fmt.Sscan(line, &name, &goal, &recorded); err != nil {
			t.Fatalf("%q: %v; want a name, a goal and a recorded figure", line, err)
		}

		operator := "<="
		worse := recorded / 100 // by one per cent
		if recorded < goal {
			operator = ">="
			worse = -worse
		}
		judge := func(name string, figure any) string {
			return fmt.Sprintf("source deploy/test/lib/lib-goals.sh; judge_named_goal %s '%v' '%s' %v", name, figure, operator, goal)
		}

		checkSummaryOfScript(t, judge(name, goal), "ok")
		checkSummaryOfScript(t, judge(name, recorded+14*worse), "BELOW GOAL")
		checkSummaryOfScript(t, judge(name, recorded+16*worse), "FAILED")
		checkSummaryOfScript(t, judge(name, ""), "FAILED")
		checkSummaryOfScript(t, judge(name, recorded)+"; "+judge("unlisted", recorded), "FAILED")
	}
}
